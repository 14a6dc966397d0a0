//! Tests a call with `until_commit` and `once` whose savepoint is gone when its body fails.
//!
//! The body's own error would tell the application that only the body's writes are undone. Its COMMIT would then report
//! success, although its earlier writes are lost.

use zklock::{Error, sqlx::Connection as _, zk_lock};
use zklock_fixtures::{
    Outcome, Problem,
    shop::{LONG, Then, write_and},
};

use super::{
    Connection, Shop,
    account::{Form, call_in, open_with_locks_in_database},
};

/// The step of the body that is interrupted.
#[derive(Clone, Copy, Debug)]
enum Step {
    Savepoint,
    JoinedCall,
}

#[zk_lock(path = "/order", once(name = "order", skip(step)), timeout = LONG, locks = shop.locks, until_commit = tx)]
async fn order(shop: &Shop, tx: &mut Connection, step: Step) -> Result<(), Problem> {
    let rule = match step {
        Step::Savepoint => {
            let rule = shop.proxy().interrupt("SAVEPOINT _sqlx_savepoint_1", 1, 0);
            drop(tx.begin().await);
            rule
        }
        Step::JoinedCall => {
            let rule = shop.proxy().interrupt("RELEASE SAVEPOINT _sqlx_savepoint_1", 1, 1);
            drop(call_in(shop, Form::Joined, tx, 2, Then::Return).await);
            rule
        }
    };

    assert!(rule.has_fired());
    Err(Problem::Own("declined"))
}

/// Checks that the body's error is returned only if the application's transaction can still commit its write.
async fn check(step: Step) -> Outcome {
    let shop = open_with_locks_in_database().await?;
    let mut outer = shop.pool.begin().await?;
    // This leaves a savepoint behind that has the same name as that of a joined call.
    outer.begin().await?.rollback().await?;
    write_and(&mut *outer, 1, Then::Return).await?;

    match Box::pin(order(&shop, &mut outer, step)).await {
        Err(Problem::Own(_)) => assert_eq!(outer.commit().await.is_ok(), shop.is_written(1).await?),
        Err(Problem::Lock(Error::TransactionEnded { .. })) => drop(outer),
        result => panic!("{result:?}"),
    }

    write_and(&mut *shop.pool.acquire().await?, 3, Then::Return).await?;
    assert!(shop.is_written(3).await?, "the connection has returned to its pool with an open transaction");
    Ok(())
}

/// In sqlx 0.9.1, a nested `begin` that fails rolls back twice, which ends the whole transaction.
#[tokio::test]
async fn g12_the_error_of_a_body_does_not_hide_a_rollback_by_the_driver() -> Outcome {
    check(Step::Savepoint).await
}

#[tokio::test]
async fn g12_the_error_of_a_body_does_not_hide_the_interrupted_cleanup_of_a_joined_call() -> Outcome {
    check(Step::JoinedCall).await
}
