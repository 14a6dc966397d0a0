//! Commit, rollback, the fence, overruns and `once`.

use std::{cell::Cell, time::Instant};

use sea_orm::{ConnectionTrait, DbBackend, DbErr, EntityTrait, SqlErr, TransactionTrait};
use sea_orm_shop::{Shop, payment};
use zklock::{Error, SeaOrmTx, zk_lock};

use crate::support::{Tested, ids, insert};

async fn amounts<DB>(shop: &Shop<DB>) -> Vec<i64> {
    payment::Entity::find().all(&shop.db).await.unwrap().iter().map(|payment| payment.amount).collect()
}

pub(crate) async fn ok_commits_and_err_rolls_back<DB: Tested>(shop: &Shop<DB>) {
    shop.open_account(1, 1000).await.unwrap();
    assert_eq!(shop.pay(1, 300, "a").await, Ok(700));

    let error = shop.pay(1, 900, "b").await.unwrap_err();
    assert_eq!(error, DbErr::Custom("account 1 is 200 cents short".to_owned()));
    assert!(Error::from_db_err(&error).is_none());
    assert_eq!((shop.balance(1).await, amounts(shop).await), (Ok(700), vec![300]));

    let duplicate = shop.open_account(1, 5).await.unwrap_err();
    assert!(matches!(duplicate.sql_err(), Some(SqlErr::UniqueConstraintViolation(_))), "{duplicate}");
}

pub(crate) async fn a_split_bill_is_charged_to_all_accounts_or_none<DB: Tested>(shop: &Shop<DB>) {
    shop.open_account(1, 1000).await.unwrap();
    shop.open_account(2, 500).await.unwrap();

    let split = |ids| Box::pin(shop.split_bill(ids, 200));
    assert_eq!(tokio::join!(split(&[1, 2]), split(&[2, 1])), (Ok(()), Ok(())));
    assert_eq!(split(&[1, 2]).await, Err(DbErr::Custom("account 2 is 100 cents short".to_owned())));

    assert_eq!((shop.balance(1).await, shop.balance(2).await), (Ok(600), Ok(100)));
    assert_eq!(amounts(shop).await, [200; 4]);
}

pub(crate) async fn g02_a_stale_token_is_fenced<DB: Tested>(shop: &Shop<DB>) {
    shop.open_account(1, 1000).await.unwrap();
    // Give the fence row a token that is higher than any token that the store issues.
    let token = "7f".repeat(14);
    let token = match shop.db.get_database_backend() {
        DbBackend::Postgres => format!("'\\x{token}'"),
        _ => format!("x'{token}'"),
    };
    let update = format!("UPDATE zklock_fence SET token = {token} WHERE path = '/accounts/1'");
    assert_eq!(shop.db.execute_unprepared(&update).await.unwrap().rows_affected(), 1);

    let error = shop.pay(1, 300, "a").await.unwrap_err();
    let error = Error::from_db_err(&error).unwrap();
    assert!(matches!(error, Error::Fenced { .. }) && error.is_retryable(), "{error}");
    assert_eq!((shop.balance(1).await, amounts(shop).await), (Ok(1000), vec![]));
}

pub(crate) async fn g06_an_overrun_is_rolled_back<DB: Tested>(shop: &Shop<DB>) {
    #[zk_lock(path = "/accounts/1", timeout = "2s", transactional)]
    async fn hang<DB: Tested>(
        has_written: &Cell<bool>,
        #[tx] db: &mut SeaOrmTx<'_, DB>,
    ) -> Result<(), DbErr> {
        insert(1, db).await?;
        let savepoint = db.begin().await?;
        insert(2, &savepoint).await?;
        has_written.set(true);
        if let Some(sleep) = DB::SLEEP {
            savepoint.execute_unprepared(sleep).await?;
        }
        std::future::pending().await
    }

    // On a busy machine, the timeout can expire before the function has written anything.
    let has_written = Cell::new(false);
    let start = Instant::now();
    let error = loop {
        assert!(start.elapsed().as_secs() < 120, "the function never got to its first write");
        let error = hang::<DB>(&has_written).await.unwrap_err();
        if has_written.get() {
            break error;
        }
        assert!(matches!(Error::from_db_err(&error), Some(Error::Overrun { .. } | Error::Database { .. })));
    };
    assert!(matches!(Error::from_db_err(&error), Some(Error::Overrun { .. })), "{error}");
    // This call needs both the lock and the row that the stopped call had inserted.
    shop.open_account(1, 50).await.unwrap();
    assert_eq!((ids(&shop.db).await, shop.balance(1).await), (vec![1], Ok(50)));
}

pub(crate) async fn g14_a_repeated_payment_is_charged_once<DB: Tested>(shop: &Shop<DB>) {
    shop.open_account(1, 1000).await.unwrap();
    let pay = |key| Box::pin(shop.pay(1, 300, key));
    assert_eq!(tokio::join!(pay("a"), pay("a"), pay("a")), (Ok(700), Ok(700), Ok(700)));
    assert_eq!(pay("b").await, Ok(400));
    assert_eq!(pay("a").await, Ok(700));

    let error = shop.pay(1, 5, "a").await.unwrap_err();
    assert!(matches!(Error::from_db_err(&error), Some(Error::KeyReused { .. })), "{error}");
    assert_eq!((shop.balance(1).await, amounts(shop).await), (Ok(400), vec![300, 300]));
}
