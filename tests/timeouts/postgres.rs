use std::time::Duration;

use zklock::{
    Error,
    sqlx::{
        self, Pool,
        postgres::{PgConnectOptions, PgPoolOptions},
    },
};
use zklock_testkit::{Postgres, Proxy};

use crate::support::{Outcome, Problem, soon};

#[path = "cases/joining.rs"]
mod joining;
#[path = "cases/network.rs"]
mod network;
#[path = "cases/order.rs"]
mod order;
#[path = "cases/overrun.rs"]
mod overrun;
#[path = "cases/rollback.rs"]
mod rollback;
#[path = "cases/shop.rs"]
mod shop;
#[path = "cases/snapshots.rs"]
mod snapshots;
#[path = "cases/told.rs"]
mod told;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Options = PgConnectOptions;

/// Runs for a minute, or until somebody ends it.
const LONG: &str = "SELECT pg_sleep(60)";
/// Its word for a whole number, in a cast.
const INTEGER: &str = "BIGINT";
/// From here on, wait for no lock.
const HASTE: &str = "SET lock_timeout = '1ms'";
/// A transaction can be ended although the thread of its owner is blocked.
const ENDS_OVER_A_BLOCKED_OWNER: bool = true;
/// Two transactions may write at a time.
const WRITES_SIDE_BY_SIDE: bool = true;

/// A database of its own.
async fn create() -> Outcome<Options> {
    Ok(Postgres::shared().await?.create_database("timeouts").await?.parse()?)
}

/// The same behind a proxy: how to get there directly, how through the proxy, and the proxy.
async fn create_behind_a_proxy() -> Outcome<(Options, Options, Proxy)> {
    let url = Postgres::shared().await?.create_database("timeouts").await?;
    let proxy = Proxy::start(&url).await?;
    Ok((url.parse()?, proxy.url(&url).parse()?, proxy))
}

fn pool(options: Options, size: u32) -> Pool<Database> {
    PgPoolOptions::new()
        .max_connections(size)
        .acquire_timeout(Duration::from_mins(1))
        .connect_lazy_with(options)
}

/// Its transaction was ended while the thread of its body was blocked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g12_a_blocking_body_that_was_ended_is_told_as_rolled_back() -> Outcome {
    // Where the database ends it first, as on a machine that is busy, it is not known.
    for _ in 0..5 {
        let shop = std::sync::Arc::new(shop::Shop::open(1).await?);
        let (unblock, blocked) = std::sync::mpsc::channel();
        let (written, is_written) = tokio::sync::oneshot::channel();
        let call = tokio::spawn({
            let shop = shop.clone();
            async move { shop.hang(1, 1, written, shop::Then::Block(blocked)).await }
        });
        soon("the write", is_written).await?;
        // Free once the transaction is over.
        soon("the lock", shop.locks.mutex("/orders").acquire()).await?.release().await?;
        unblock.send(())?;
        let result = soon("an answer", call).await?;
        let Err(Problem::Lock(Error::Overrun { rolled_back, .. })) = result else { panic!("{result:?}") };
        assert_eq!(shop.writer(1).await?, None);
        if rolled_back {
            return Ok(());
        }
    }
    panic!("it is never known")
}
