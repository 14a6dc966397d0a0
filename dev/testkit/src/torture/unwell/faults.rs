//! The faults of a server that stays up. Most change their strength in every step, because a weak
//! fault rarely hits a short statement, and a strong one lets no call reach its later statements.

use std::time::{Duration, Instant};

use tokio::time::sleep;
use zklock::sqlx;

use super::database::Database;
use super::sql::Sql;
use crate::error::Error;
use crate::proxy::{Direction, Proxy};
use crate::torture::args::{DatabaseKind, Fault};
use crate::torture::random::Random;

const STEP: Duration = Duration::from_millis(200);

/// Keeps up `fault` for `time`, and then removes it.
pub(super) async fn inject(
    fault: Fault,
    database: &Database,
    time: Duration,
    round_trip: Duration,
    mut random: Random,
) -> Result<(), Error> {
    let Database { kind, proxy, admin, .. } = database;
    // This connection is older than any time limit, which therefore does not apply to it.
    let mut admin = admin.acquire().await.map_err(Error::other("connecting to the database"))?;

    let start = Instant::now();
    while start.elapsed() < time {
        match fault {
            Fault::Cancel => {
                // The first half spares most connections, because few calls start while the
                // lock connections keep failing.
                let percent = if start.elapsed() < time / 2 { 20 } else { 100 };
                cancel(*kind, &mut *admin, percent, &mut random)
                    .await
                    .map_err(Error::other("cancelling statements"))?;
            }
            Fault::TimeLimit => limit_statements(*kind, &mut *admin, &mut random)
                .await
                .map_err(Error::other("limiting statements"))?,
            Fault::Interrupt => interrupt_messages(proxy, &mut random).await?,
            Fault::SlowLink => {
                proxy.delay(round_trip / 2, Direction::Both);
                sleep(time).await;
            }
            Fault::Split => {
                // The smaller sizes also split the replies to zklock's own statements.
                let size = (100 + random.index(100)) << random.index(5);
                proxy.split_replies(size, Duration::from_millis(1));
                sleep(STEP).await;
            }
        }
    }

    set_time_limit(*kind, &mut *admin, Duration::ZERO)
        .await
        .map_err(Error::other("removing the time limit"))?;
    proxy.heal()
}

/// Cancels the statements on `percent` of the connections every 1 to 8 ms, for one step.
async fn cancel(
    kind: DatabaseKind,
    admin: &mut dyn Sql,
    percent: u64,
    random: &mut Random,
) -> sqlx::Result<()> {
    const POSTGRES: &str = "SELECT pid FROM pg_stat_activity WHERE usename = 'app'";
    const MYSQL: &str = "SELECT id FROM information_schema.PROCESSLIST WHERE user = 'app'";

    let pause = f64::from(1 << random.index(4)) / 1000.0;
    let mut ids = admin.query(if kind.is_postgres() { POSTGRES } else { MYSQL }).await?;
    ids.retain(|_| random.percent(percent));

    // The server makes the pauses. Timers in this process would fire together with those of the proxy.
    let message = if kind.is_postgres() {
        format!(
            "SELECT pg_sleep({pause}); SELECT count(pg_cancel_backend(pid)) FROM unnest(ARRAY[{}]::int[]) pid",
            ids.join(", ")
        )
    } else if kind == DatabaseKind::MariaDb && percent == 100 {
        format!("DO SLEEP({pause}); KILL QUERY USER app;").repeat(20)
    } else {
        ids.iter().fold(format!("DO SLEEP({pause})"), |message, id| message + "; KILL QUERY " + id)
    };

    let start = Instant::now();
    while start.elapsed() < STEP {
        match admin.query(&message).await {
            // One of the connections has ended, and the next step lists them again.
            Err(sqlx::Error::Database(error)) if error.message().starts_with("Unknown thread") => break,
            result => result?,
        };
    }
    Ok(())
}

/// Sets a limit that is close to the time of an ordinary statement, for one step.
async fn limit_statements(kind: DatabaseKind, admin: &mut dyn Sql, random: &mut Random) -> sqlx::Result<()> {
    // Only MariaDB accepts less than a millisecond.
    let micros = if kind == DatabaseKind::MariaDb {
        random.between(50, 100) << random.index(5)
    } else {
        1_000 << random.index(4)
    };
    set_time_limit(kind, admin, Duration::from_micros(micros)).await?;
    sleep(STEP).await;
    Ok(())
}

async fn set_time_limit(kind: DatabaseKind, admin: &mut dyn Sql, limit: Duration) -> sqlx::Result<()> {
    let statement = match kind {
        DatabaseKind::Postgres | DatabaseKind::PgBouncer => {
            admin.query(&format!("ALTER SYSTEM SET statement_timeout = {}", limit.as_millis())).await?;
            "SELECT pg_reload_conf()".to_owned()
        }
        DatabaseKind::MariaDb => format!("SET GLOBAL max_statement_time = {}", limit.as_secs_f64()),
        DatabaseKind::MySql => format!("SET GLOBAL max_execution_time = {}", limit.as_millis()),
    };
    admin.query(&statement).await.map(drop)
}

/// Makes a few messages of one step fail at a random statement. Cleanups are rare among all messages,
/// so they get rules of their own.
async fn interrupt_messages(proxy: &Proxy, random: &mut Random) -> Result<(), Error> {
    for _ in 0..=random.index(3) {
        for (text, among) in [("", 200), (";", 50), ("ROLLBACK", 12), ("RELEASE SAVEPOINT", 12)] {
            proxy.interrupt(text, random.between(1, among), random.index(1_000));
        }
    }
    sleep(STEP).await;
    proxy.heal()
}
