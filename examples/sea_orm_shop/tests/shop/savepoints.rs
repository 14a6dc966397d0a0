//! A call commits the writes of a savepoint only if the savepoint's commit has returned `Ok`.

use std::{future::poll_fn, pin::pin, task::Poll};

use sea_orm::{
    ConnectionTrait, DbErr, IsolationLevel, TransactionError, TransactionSession, TransactionTrait,
};
use sea_orm_shop::{Shop, account};
use zklock::{Error, SeaOrmTx, zk_lock};

use crate::support::{Tested, declined, ids, insert, insert_sql};

/// Runs `body` in a transactional call.
#[zk_lock(path = "/savepoints", timeout = "60s", transactional(isolation = "read committed"))]
pub(crate) async fn call<DB: Tested>(
    _: &Shop<DB>,
    body: impl AsyncFnOnce(&mut SeaOrmTx<'_, DB>) -> Result<(), DbErr>,
    #[tx] db: &mut SeaOrmTx<'_, DB>,
) -> Result<(), DbErr> {
    Box::pin(body(db)).await
}

pub(crate) async fn only_committed_savepoints_are_kept<DB: Tested>(shop: &Shop<DB>) {
    let called = call(shop, async |db| {
        let committed = db.begin().await?;
        insert(1, &committed).await?;
        let rolled_back = committed.begin().await?;
        insert(-1, &rolled_back).await?;
        rolled_back.rollback().await?;
        committed.commit().await?;

        // Rolling back recovers from a failed statement, which aborts a PostgreSQL transaction.
        let failed = db.begin().await?;
        insert(-2, &failed).await?;
        insert(1, &failed).await.unwrap_err();
        drop(failed);

        db.transaction(|db| Box::pin(insert(2, db))).await.unwrap();
        let failed =
            db.transaction(|db| Box::pin(async { insert(-3, db).await.and(Err::<(), _>(declined())) }));
        assert!(matches!(failed.await, Err(TransactionError::Transaction(error)) if error == declined()));

        // SeaORM's builder sets a savepoint of its own.
        account::ActiveModel::builder().set_id(3).set_balance(0).insert(db).await?;

        // Dropping a savepoint also undoes a nested savepoint that is committed afterwards.
        let outer = db.begin().await?;
        insert(-4, &outer).await?;
        let inner = outer.begin().await?;
        drop(outer);
        insert(-5, &inner).await?;
        inner.commit().await?;

        db.begin_with_config(Some(IsolationLevel::Serializable), None).await.unwrap_err();

        // No statement follows this savepoint, so zklock has to roll it back before the commit.
        insert(-6, &db.begin().await?).await
    });
    called.await.unwrap();
    assert_eq!(ids(&shop.db).await, [1, 2, 3]);
}

pub(crate) async fn a_parent_is_refused_while_its_savepoint_is_open<DB: Tested>(shop: &Shop<DB>) {
    let called = call(shop, async |db| {
        let (first, second) = tokio::join!(db.begin(), db.begin());
        let first = first?;
        assert!(second.unwrap_err().to_string().contains("still open"));
        insert(-1, db).await.unwrap_err();
        db.connection().await.map(drop).unwrap_err();

        // Concurrent statements on one savepoint take turns.
        tokio::try_join!(insert(1, &first), insert(2, &first))?;
        first.commit().await?;

        // A savepoint cannot commit while a nested one is open, and is rolled back instead.
        let outer = db.begin().await?;
        insert(-2, &outer).await?;
        let inner = outer.begin().await?;
        outer.commit().await.unwrap_err();
        drop(inner);
        insert(3, db).await
    });
    called.await.unwrap();
    assert_eq!(ids(&shop.db).await, [1, 2, 3]);
}

/// Polls `future` at most `polls` times. Returns `None` if it has not finished by then.
async fn cancel_after<F: Future>(mut polls: i64, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    poll_fn(|context| {
        polls -= 1;
        match future.as_mut().poll(context) {
            Poll::Pending if polls == 0 => Poll::Ready(None),
            polled => polled.map(Some),
        }
    })
    .await
}

/// Cancels a savepoint at each await point in turn: in `begin`, in a statement, in the rollback of
/// a nested savepoint, and in `commit`.
pub(crate) async fn a_cancelled_savepoint_is_never_committed<DB: Tested>(shop: &Shop<DB>) {
    for polls in 1.. {
        let mut has_finished = false;
        let called = call(shop, async |db| {
            insert(1, db).await?;
            let savepoint = async {
                let outer = db.begin().await?;
                outer.execute_unprepared(&insert_sql(2)).await?;
                let inner = outer.begin().await?;
                inner.execute_unprepared(&insert_sql(-1)).await?;
                inner.rollback().await?;
                outer.commit().await
            };
            has_finished = cancel_after(polls, savepoint).await.transpose()?.is_some();
            Ok(())
        });
        let expected: &[i64] = match called.await {
            Ok(()) if has_finished => &[1, 2],
            Ok(()) => &[1],
            Err(error) => {
                assert!(matches!(Error::from_db_err(&error), Some(Error::NotCommitted { .. })), "{error}");
                assert!(error.to_string().contains("commit of a savepoint was cancelled"), "{error}");
                &[]
            }
        };
        assert_eq!(ids(&shop.db).await, expected, "after {polls} polls");
        if has_finished {
            break;
        }
        shop.db.execute_unprepared("DELETE FROM accounts").await.unwrap();
    }
}

pub(crate) async fn a_leaked_savepoint_fails_the_call<DB: Tested>(shop: &Shop<DB>) {
    let called = call(shop, async |db| {
        insert(1, db).await?;
        let savepoint = db.begin().await?;
        insert(2, &savepoint).await?;
        std::mem::forget(savepoint);
        Ok(())
    });
    let error = called.await.unwrap_err();
    assert!(matches!(Error::from_db_err(&error), Some(Error::NotCommitted { .. })), "{error}");
    assert_eq!(ids(&shop.db).await, [0; 0]);
}

/// Ends the transaction inside a savepoint, as MySQL does after a deadlock.
pub(crate) async fn g12_an_ended_transaction_is_reported<DB: Tested>(shop: &Shop<DB>) {
    let called = call(shop, async |db| {
        insert(1, db).await?;
        let savepoint = db.begin().await?;
        savepoint.execute_unprepared("ROLLBACK").await?;
        savepoint.rollback().await.unwrap_err();
        // The database would commit this statement on its own.
        insert(2, db).await.unwrap_err();
        Ok(())
    });
    let error = called.await.unwrap_err();
    assert!(matches!(Error::from_db_err(&error), Some(Error::TransactionEnded { .. })), "{error}");
    assert_eq!(ids(&shop.db).await, [0; 0]);
}
