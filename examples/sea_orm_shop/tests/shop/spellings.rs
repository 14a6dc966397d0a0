//! The ways in which a SeaORM program names its connections.

use std::{
    marker::PhantomData,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr, TransactionTrait};
use sea_orm_shop::Shop;
use zklock::{Error, SeaOrmTx, sqlx::MySql, zk_lock};

use crate::{
    savepoints::call,
    support::{Tested, declined, ids, insert, sqlite},
};

struct Accounts<C>(PhantomData<C>);

impl<C: ConnectionTrait> Accounts<C> {
    #[zk_lock(path = "/accounts/{id}", timeout = "60s")]
    async fn open(id: i64, db: &C) -> Result<(), DbErr> {
        insert(id, db).await
    }
}

#[zk_lock(path = "/accounts/{id}", timeout = "60s")]
async fn through_closure(id: i64, work: &impl AsyncFn(i64) -> Result<(), DbErr>) -> Result<(), DbErr> {
    work(id).await
}

#[zk_lock(path = "/unused", timeout = "60s", ignore_transactions)]
async fn without_statement(db: &impl ConnectionTrait) -> Result<bool, DbErr> {
    Ok(db.support_returning())
}

pub(crate) async fn g04_inner_locks_are_kept<DB: Tested>(shop: &Shop<DB>) {
    let called = call(shop, async |db| {
        let db = &*db;
        Accounts::open(1, db).await?;
        through_closure(2, &async |id| insert(id, db).await).await?;
        db.transaction(|savepoint| Box::pin(Accounts::open(3, savepoint))).await.unwrap();
        let guard = shop.locks.mutex("/accounts/4").timeout(None).acquire().await?;
        guard.run(insert(4, db)).await??;
        guard.release().await?;
        without_statement(db).await?;
        let held = shop.locks.snapshot().held;
        let mut held: Vec<_> = held.iter().map(|lock| lock.path.as_str()).collect();
        held.sort_unstable();
        held.dedup();
        assert_eq!(held, ["/accounts/1", "/accounts/2", "/accounts/3", "/accounts/4", "/savepoints"]);
        Ok(())
    });
    called.await.unwrap();
    assert_eq!(ids(&shop.db).await, [1, 2, 3, 4]);
    drop(shop.locks.all((1..=4).map(|id| format!("/accounts/{id}"))).acquire().await.unwrap());
}

#[zk_lock(path = "/stock", timeout = "60s", until_commit = db)]
async fn reserve(
    id: i64,
    yields_first: bool,
    is_inside: &AtomicBool,
    db: &impl ConnectionTrait,
) -> Result<(), DbErr> {
    assert!(!is_inside.swap(true, Ordering::SeqCst), "two calls hold the lock");
    if yields_first {
        tokio::task::yield_now().await;
    }
    insert(id, db).await?;
    tokio::task::yield_now().await;
    is_inside.store(false, Ordering::SeqCst);
    Ok(())
}

/// Both calls could enter the lock that the transaction keeps, but must not use it side by side.
pub(crate) async fn g01_concurrent_calls_never_share_a_kept_lock<DB: Tested>(shop: &Shop<DB>) {
    let called = call(shop, async |db| {
        let flag = &AtomicBool::new(false);
        reserve(1, false, flag, db).await?;
        for (id, yields_first) in [(2, false), (3, true)] {
            let (first, second) = tokio::join!(biased; reserve(id, yields_first, flag, db), reserve(-id, yields_first, flag, db));
            first?;
            second?;
        }
        Ok(())
    });
    called.await.unwrap();
    assert_eq!(ids(&shop.db).await, [-3, -2, 1, 2, 3]);
}

struct Service<DB> {
    db: DatabaseConnection,
    database: PhantomData<DB>,
}

impl<DB: Tested> Service<DB> {
    #[zk_lock(path = "/accounts/{id}", timeout = "60s", transactional(pool = self.db))]
    async fn own(&self, id: i64, #[tx] db: &SeaOrmTx<'_, DB>) -> Result<(), DbErr> {
        insert(id, db).await?;
        if id < 0 { Err(declined()) } else { Ok(()) }
    }
}

#[zk_lock(path = "/accounts/{id}", timeout = "60s", transactional(pool = pool), once(name = "given", key = "{id}", skip(pool)))]
async fn given<DB: Tested>(
    id: i64,
    pool: Arc<DatabaseConnection>,
    #[tx] db: &SeaOrmTx<'_, DB>,
) -> Result<(), DbErr> {
    insert(id, db).await
}

#[zk_lock(path = "/accounts/{id}", timeout = "60s", transactional)]
async fn joined<DB: Tested>(id: i64, #[tx(join)] db: &SeaOrmTx<'_, DB>) -> Result<(), DbErr> {
    insert(id, db).await?;
    if id < 0 { Err(declined()) } else { Ok(()) }
}

pub(crate) async fn pool_accepts_the_types_of_sea_orm<DB: Tested>(shop: &Shop<DB>) {
    let service = Service::<DB> { db: shop.db.clone(), database: PhantomData };
    service.own(1).await.unwrap();
    assert_eq!(service.own(-1).await, Err(declined()));
    given::<DB>(2, Arc::new(shop.db.clone())).await.unwrap();
    let called = call(shop, async |db| {
        // The rollback of this savepoint is still due when the next call joins.
        insert(-2, &db.begin().await?).await?;
        joined(3, &mut *db).await?;
        assert_eq!(joined(-3, &mut *db).await, Err(declined()));
        let held = shop.locks.snapshot().held;
        let is_held = |path| held.iter().any(|lock| lock.path.as_str() == path);
        assert!(is_held("/accounts/3") && is_held("/accounts/-3"), "{held:?}");
        Ok(())
    });
    called.await.unwrap();
    assert_eq!(ids(&shop.db).await, [1, 2, 3]);
}

#[tokio::test]
async fn a_connection_to_another_type_of_database_is_refused() {
    let (shop, _folder) = sqlite().await;
    let error = shop.locks.scope(Box::pin(given::<MySql>(1, Arc::new(shop.db.clone())))).await.unwrap_err();
    assert!(matches!(Error::from_db_err(&error), Some(Error::Config { .. })), "{error}");
}
