//! A new holder that finds its fence row locked by a transaction that has outlasted its lock.

use std::time::Duration;

use zklock::{Error, sqlx};
use zklock_fixtures::{
    Outcome, Problem,
    shop::stock::{PATH, change},
    soon,
};

use super::{
    Connection, Database, Shop, WAIT_LIMIT,
    transaction::{in_transaction, open_writer},
};

async fn wait_limit(connection: &mut Connection) -> Result<i64, Problem> {
    Ok(sqlx::query_scalar(WAIT_LIMIT).fetch_one(connection).await?)
}

#[tokio::test]
async fn g13_the_wait_at_a_fence_row_outlasts_the_timeout_and_ends_as_busy() -> Outcome {
    let shop = Shop::with_stock(4).await?;
    let _writer = open_writer(&shop.pool, PATH).await?;

    let wait = Duration::from_secs(6);
    let lock = || shop.locks.mutex(PATH).timeout(Duration::from_secs(4)).wait(wait);
    let assert_busy = |result: Result<(), Problem>| {
        assert!(
            matches!(result, Err(Problem::Lock(Error::Busy { waited, .. })) if waited >= wait),
            "{result:?}"
        );
    };
    assert_busy(soon("`Busy`", Box::pin(lock().transaction(change::<Connection>))).await);

    // On SQLite, the open writer would already keep the outer transaction from starting.
    if <Database as sqlx::Database>::NAME != "SQLite" {
        let body = async |tx: &mut Connection| {
            let usual = wait_limit(tx).await?;
            assert_busy(lock().transaction_on(&mut *tx, change).await);
            assert_eq!(wait_limit(tx).await?, usual, "the transaction is usable and unchanged");
            Ok::<_, Problem>(())
        };
        soon("`Busy`", Box::pin(in_transaction(&shop.locks, body))).await?;
    }
    Ok(())
}
