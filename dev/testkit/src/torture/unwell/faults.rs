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
    mut random: Random,
) -> Result<(), Error> {
    let Database { kind, proxy, admin, .. } = database;
    // This connection is older than any time limit, which therefore does not apply to it.
    let mut admin = admin.acquire().await.map_err(Error::other("connecting to the database"))?;

    let start = Instant::now();
    while start.elapsed() < time {
        match fault {
            Fault::Cancel => cancel(*kind, &mut *admin, &mut random)
                .await
                .map_err(Error::other("cancelling statements"))?,
            Fault::TimeLimit => limit_statements(*kind, &mut *admin, &mut random)
                .await
                .map_err(Error::other("limiting statements"))?,
            Fault::Interrupt => interrupt_messages(proxy, &mut random).await?,
            Fault::SlowLink => {
                // In a short round, too few calls would reach their rollback on the slower links.
let round_trips: &[u64] = if time < Duration::from_secs(10) { &[70] } else { &[70, 160, 300] };
let round_trip = Duration::from_millis(round_trips[random.index(round_trips.len())]);
proxy.delay(round_trip / 2, Direction::Both);
                sleep(time).await;
            }
        }
    }

    set_time_limit(*kind, &mut *admin, Duration::ZERO)
        .await
        .map_err(Error::other("removing the time limit"))?;
    proxy.heal()
}

/// Cancels the statements of the services every 1 to 32 ms, for one step.
async fn cancel(kind: DatabaseKind, admin: &mut dyn Sql, random: &mut Random) -> sqlx::Result<()> {
    const POSTGRES: &str = "SELECT pg_cancel_backend(pid) FROM pg_stat_get_activity(NULL) \
        WHERE usesysid = 'app'::regrole AND state = 'active'";
    const MYSQL: &str =
        "SELECT id FROM information_schema.PROCESSLIST WHERE user = 'app' AND command <> 'Sleep'";

    let pause = f64::from(1 << random.index(6)) / 1000.0;
    let start = Instant::now();
    // The server makes the pauses. Timers in this process would fire together with those of the proxy.
    while start.elapsed() < STEP {
        match kind {
            DatabaseKind::Postgres | DatabaseKind::PgBouncer => {
                admin.query(&format!("SELECT pg_sleep({pause}); {POSTGRES}")).await?;
            }
            DatabaseKind::MariaDb => {
                admin.query(&format!("DO SLEEP({pause}); KILL QUERY USER app;").repeat(5)).await?;
            }
            DatabaseKind::MySql => {
                for id in admin.query(&format!("DO SLEEP({pause}); {MYSQL}")).await? {
                    // The connection may have ended in the meantime.
                    let _ = admin.query(&format!("KILL QUERY {id}")).await;
                }
            }
        }
    }
    Ok(())
}

/// Sets a limit that is close to the time of an ordinary statement, for one step.
async fn limit_statements(kind: DatabaseKind, admin: &mut dyn Sql, random: &mut Random) -> sqlx::Result<()> {
    // Only MariaDB accepts less than a millisecond.
    let micros = if kind == DatabaseKind::MariaDb { 50 << random.index(6) } else { 1_000 << random.index(4) };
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
