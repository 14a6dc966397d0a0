use std::time::Duration;

use zklock::{
    Error,
    sqlx::{self, Pool, postgres::PgConnectOptions},
};
use zklock_fixtures::{
    Outcome, Problem,
    shop::{self, Then},
    soon,
};

use self::writers::{hang, open};

mod network;
mod order;
#[path = "../../../common/orders.rs"]
mod orders;
mod overrun;
mod rollback;
mod rolled_back;
mod server_limits;
mod threads;
mod writable;
#[path = "../../../common/writers.rs"]
mod writers;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Options = PgConnectOptions;
type Shop = zklock_fixtures::Shop<Database>;

/// A statement that runs for a minute unless it is cancelled.
const LONG: &str = "SELECT pg_sleep(60)";
/// Makes the transaction fail at once instead of waiting for a row lock. A pooler would pass a
/// setting of the session on to other clients.
const NO_LOCK_WAIT: &str = "SET LOCAL lock_timeout = '1ms'";
/// Whether zklock can end a transaction while its owner's thread is blocked.
const CAN_ABORT_A_BLOCKED_BODY: bool = true;
/// Whether two transactions can write at the same time.
const WRITES_SIDE_BY_SIDE: bool = true;

/// Creates an empty database.
async fn create() -> Outcome<Options> {
    shop::create::<Database>().await
}

fn pool(options: Options, size: u32) -> Pool<Database> {
    shop::pool(options, size)
}

/// zklock ends the transaction from another connection while the body's thread is blocked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g12_a_stopped_blocking_body_is_reported_as_rolled_back() -> Outcome {
    // Try several times. On a busy machine the server's timeout may end the transaction first, and
    // zklock then cannot confirm the rollback.
    for _ in 0..5 {
        let shop = std::sync::Arc::new(open(1).await?);
        let (unblock, blocked) = std::sync::mpsc::channel();
        let (written, is_written) = tokio::sync::oneshot::channel();
        let call = tokio::spawn({
            let shop = shop.clone();
            // This limit leaves a slow machine time for BEGIN and one INSERT.
            async move { hang(&shop, Duration::from_secs(6), written, Then::Block(blocked)).await }
        });
        soon("the write", is_written).await?;
        // The lock becomes free once the transaction has been ended.
        soon("the lock", shop.locks.mutex("/orders").acquire()).await?.release().await?;
        unblock.send(())?;
        let result = soon("an answer", call).await?;
        let Err(Problem::Lock(Error::Overrun { rolled_back, .. })) = result else { panic!("{result:?}") };
        assert_eq!(shop.writer(1).await?, None);
        if rolled_back {
            return Ok(());
        }
    }
    panic!("no rollback was confirmed")
}

zklock_fixtures::also_with_locks_in_database! {
    g12_a_stopped_blocking_body_is_reported_as_rolled_back
}
