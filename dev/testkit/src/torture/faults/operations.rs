//! Faults that imitate routine work on an SQL or Redis lock store: restoring a dump, emptying the
//! tables, making the server read-only, and failing over and back. `--operations` turns them on.
//!
//! The operations run in rounds, during which no other fault is active. An excuse for an operation
//! therefore cannot hide a violation that another fault has caused.

mod database;

use std::time::Duration;

use self::database::Database;
use super::duration::lasts;
use super::operator;
use crate::error::Error;
use crate::proxy::Proxy;
use crate::redis::Redis;
use crate::sql::Postgres;
use crate::torture::history::{Excuse, Reach};
use crate::torture::random::Random;
use crate::torture::record::Record;
use crate::torture::store::{Host, SESSION, Tables};
use crate::wait::wait_until;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Operation {
    Restore,
    Truncate,
    ReadOnly,
    FailOverAndBack,
}

/// Runs rounds of operations until the run's time is up. `counters` is the server and the URL of
/// the database that the holders write to.
pub(crate) async fn inject_faults(
    tables: &Tables,
    counters: (&Postgres, &str),
    mut random: Random,
    record: &Record,
) -> Result<(), Error> {
    use Operation::{FailOverAndBack, ReadOnly, Restore, Truncate};

    // `tables` already restores Redis from a snapshot, and SQLite has no server.
    let round: &[Operation] = match tables.host {
        Host::Redis(_) => &[Truncate, ReadOnly, FailOverAndBack],
        Host::Sqlite(_) => &[Restore, Truncate],
        Host::Postgres | Host::MariaDb(_) | Host::MySql(_) => &[Restore, Truncate, ReadOnly],
    };
    let mut pause = Duration::from_secs(1);
    while record.pause(pause).await {
        let _stage = record.start_exclusive_fault().await;
        for operation in random.shuffled(round) {
            let lasts = lasts(&mut random);
            if let (Host::Redis(server), Some(proxy)) = (&tables.host, &tables.proxy) {
                on_redis(operation, server, proxy, (lasts, random.percent(50)), record).await?;
            } else {
                on_database(operation, tables, counters, lasts, record).await?;
            }
            // Wait until the operation's window has closed.
            tokio::time::sleep(SESSION).await;
        }
        pause = Duration::from_secs(random.between(15, 30));
    }
    Ok(())
}

async fn on_database(
    operation: Operation,
    tables: &Tables,
    (postgres, counters): (&Postgres, &str),
    lasts: Duration,
    record: &Record,
) -> Result<(), Error> {
    let database = Database::of(tables, postgres)?;
    let name = format!("{operation:?}");
    match operation {
        Operation::Restore => {
            database.dump().await?;
            tokio::time::sleep(lasts).await;
            let window = record.begin(&name, Excuse::Forgotten, Reach::LOCKS);
            repeat("the dump to load", async || database.load().await).await?;
            record.end(window, SESSION);
        }
        Operation::Truncate => {
            // The store gets a new id, so the fence rows must be adopted, unless they were in the
            // same database and are gone too. Only the errors are excused for that long.
            let errors = record.begin("NewStoreId", Excuse::None, Reach::ENSEMBLE);
            let window = record.begin(&name, Excuse::Forgotten, Reach::LOCKS);
            repeat("the tables to be truncated", async || database.truncate().await).await?;
            record.end(window, SESSION);
            if !tables.has_counters {
                operator::adopt_fence(&tables.direct, counters, record).await;
            }
            record.end(errors, SESSION);
        }
        Operation::ReadOnly => {
            let window = record.begin(&name, Excuse::None, Reach::LOCKS);
            database.set_read_only(true).await?;
            tokio::time::sleep(lasts).await;
            database.set_read_only(false).await?;
            record.end(window, SESSION);
        }
        Operation::FailOverAndBack => {}
    }
    Ok(())
}

/// Repeats `step` until it succeeds. An operator's statements can deadlock with the holders.
async fn repeat(what: &str, mut step: impl AsyncFnMut() -> Result<(), Error>) -> Result<(), Error> {
    let mut last = Ok(());
    let waited = wait_until(TIME_LIMIT, what, async || {
        last = step().await;
        last.is_ok()
    });
    let waited = waited.await;
    last.and(waited)
}

const TIME_LIMIT: Duration = Duration::from_mins(1);

/// `catches_up` says whether the old primary may synchronize before it is promoted again.
async fn on_redis(
    operation: Operation,
    server: &Redis,
    proxy: &Proxy,
    (lasts, catches_up): (Duration, bool),
    record: &Record,
) -> Result<(), Error> {
    match operation {
        Operation::Truncate => {
            let window = record.begin("Truncate", Excuse::Forgotten, Reach::LOCKS);
            server.command("FLUSHALL")?;
            record.end(window, SESSION);
        }
        Operation::ReadOnly => {
            let window = record.begin("ReadOnly", Excuse::None, Reach::LOCKS);
            // A primary refuses all writes while it has too few replicas.
            server.command("CONFIG SET min-replicas-to-write 1")?;
            tokio::time::sleep(lasts).await;
            server.command("CONFIG SET min-replicas-to-write 0")?;
            record.end(window, SESSION);
        }
        Operation::FailOverAndBack => {
            let other = Redis::start(&["--replicaof", "127.0.0.1", &server.port().to_string()]).await?;
            let is_in_sync = async || {
                other.command("INFO replication").is_ok_and(|info| info.contains("master_link_status:up"))
            };
            wait_until(TIME_LIMIT, "the replica to synchronize", is_in_sync).await?;
            // The old primary is demoted first, so the manual allows no second holder.
            let fault = format!("FailOverAndBack {{ catches_up: {catches_up} }}");
            let window = record.begin(&fault, Excuse::None, Reach::LOCKS);
            if !catches_up {
                // The new primary has no password, so it rejects a replica that sends one.
                server.command("CONFIG SET masterauth unexpected")?;
            }
            fail_over(server, &other, proxy)?;
            // A promoted server grants nothing for most of a session timeout.
            tokio::time::sleep(SESSION + lasts).await;
            fail_over(&other, server, proxy)?;
            // The trailing space sets the password to an empty argument.
            server.command("CONFIG SET masterauth ")?;
            tokio::time::sleep(SESSION).await;
            record.end(window, SESSION);
        }
        Operation::Restore => {}
    }
    Ok(())
}

fn fail_over(from: &Redis, to: &Redis, proxy: &Proxy) -> Result<(), Error> {
    from.command(&format!("REPLICAOF 127.0.0.1 {}", to.port()))?;
    to.command("REPLICAOF NO ONE")?;
    proxy.redirect(&to.url());
    proxy.cut();
    Ok(())
}
