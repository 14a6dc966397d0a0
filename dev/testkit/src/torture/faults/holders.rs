//! Injects faults into the holder processes, the database, and the network between them.

use std::time::Duration;

use super::duration::lasts;
use crate::error::Error;
use crate::proxy::{Direction, Proxy, Request};
use crate::signal;
use crate::sql::{Postgres, Shutdown};
use crate::system::Signal;
use crate::torture::history::{Affected, Excuse, Reach, Violation};
use crate::torture::processes::Holders;
use crate::torture::random::{Deck, Random};
use crate::torture::record::Record;
use crate::torture::store::{SESSION, Store};
use crate::wait::wait_until;

/// The network delay towards the database between faults.
const BASE_DELAY: Duration = Duration::from_millis(20);

/// The servers that these faults act on, and the lock store in which their effects are observed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Targets<'a> {
    pub(crate) store: &'a Store,
    pub(crate) postgres: &'a Postgres,
    /// The proxy in front of the database.
    pub(crate) sql: &'a Proxy,
}

/// A fault of a holder process, of the database, or of the network between them.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Stop { process: usize },
    Kill { process: usize },
    KillWithMany { process: usize },
    Restart { process: usize },
    BlockWorkers { process: usize },
    RestartSql { shutdown: Shutdown },
    CancelStatements,
    CrashBackend,
    CutSql,
    BlackHoleSql { direction: Direction },
    DelaySql { delay: Duration },
    SwallowCommit { nth: u64 },
    DropCommit { nth: u64 },
    HoldCommit { nth: u64 },
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    StopBriefly,
    /// Suspends a process for longer than its session timeout, so that others hold its locks when
    /// it resumes.
    StopForLong,
    Kill,
    KillWithMany,
    Restart,
    BlockWorkers,
    RestartSql(Shutdown),
    CancelStatements,
    CrashBackend,
    CutSql,
    BlackHoleSql,
    DelaySql,
    SwallowCommit,
    DropCommit,
    HoldCommit,
}

/// The deck of fault kinds. A kind that is listed more often is injected more often.
const DECK: [Kind; 25] = [
    Kind::StopBriefly,
    Kind::StopBriefly,
    Kind::StopForLong,
    Kind::StopForLong,
    Kind::StopForLong,
    Kind::Kill,
    Kind::Kill,
    Kind::KillWithMany,
    Kind::Restart,
    Kind::BlockWorkers,
    Kind::RestartSql(Shutdown::Fast),
    Kind::RestartSql(Shutdown::Immediate),
    Kind::CancelStatements,
    Kind::CancelStatements,
    Kind::CrashBackend,
    Kind::CrashBackend,
    Kind::CutSql,
    Kind::BlackHoleSql,
    Kind::DelaySql,
    Kind::DelaySql,
    Kind::SwallowCommit,
    Kind::DropCommit,
    Kind::HoldCommit,
    Kind::HoldCommit,
    Kind::HoldCommit,
];

/// Injects faults until the run's time is up. The choice of faults depends only on the seed.
pub(crate) async fn inject_faults(
    holders: &mut Holders,
    targets: Targets<'_>,
    mut random: Random,
    record: &Record,
) -> Result<(), Error> {
    let mut deck = Deck::new(&DECK);
    loop {
        let (fault, lasts) = Fault::draw(&mut deck, &mut random, holders.len());
        let pause = Duration::from_millis(random.between(200, 2_500));
        // Make a COMMIT slower than a lock handover. If zklock released a lock before committing,
        // the next holder would then read a stale value.
        targets.sql.delay(BASE_DELAY, Direction::ToServer);
        let go_on = record.pause(pause).await;
        targets.sql.heal()?;
        if !go_on {
            return Ok(());
        }
        if let Fault::BlockWorkers { process } = fault {
            block_workers(holders, process, targets, lasts, record).await;
        } else {
            let _stage = record.start_shared_fault().await;
            fault.inject(holders, targets, lasts, record).await?;
        }
    }
}

impl Fault {
    fn draw(deck: &mut Deck<Kind>, random: &mut Random, processes: usize) -> (Self, Duration) {
        let process = random.index(processes);
        let direction = [Direction::ToServer, Direction::ToClient, Direction::Both][random.index(3)];
        let (nth, delay) = (random.between(1, 6), Duration::from_millis(random.between(10, 200)));
        let (lasts, long) = (lasts(random), Duration::from_millis(random.between(4_500, 8_000)));
        let fault = match deck.draw(random) {
            Kind::StopBriefly => Self::Stop { process },
            Kind::StopForLong => return (Self::Stop { process }, long),
            Kind::Kill => Self::Kill { process },
            Kind::KillWithMany => Self::KillWithMany { process },
            Kind::Restart => Self::Restart { process },
            Kind::BlockWorkers => return (Self::BlockWorkers { process }, long),
            Kind::RestartSql(shutdown) => Self::RestartSql { shutdown },
            Kind::CancelStatements => Self::CancelStatements,
            Kind::CrashBackend => Self::CrashBackend,
            Kind::CutSql => Self::CutSql,
            Kind::BlackHoleSql => Self::BlackHoleSql { direction },
            Kind::DelaySql => Self::DelaySql { delay },
            Kind::SwallowCommit => Self::SwallowCommit { nth },
            Kind::DropCommit => Self::DropCommit { nth },
            Kind::HoldCommit => Self::HoldCommit { nth },
        };
        (fault, lasts)
    }

    async fn inject(
        self,
        holders: &mut Holders,
        targets: Targets<'_>,
        lasts: Duration,
        record: &Record,
    ) -> Result<(), Error> {
        let Targets { postgres, sql, .. } = targets;
        let excuse = match self {
            Self::Stop { .. }
            | Self::Kill { .. }
            | Self::KillWithMany { .. }
            | Self::BlackHoleSql { .. }
            | Self::HoldCommit { .. } => Excuse::LateCommit,
            // The other faults cannot make a COMMIT late. A delay is far shorter than zklock's
            // margin between the last lease check and the end of the session. A database that has
            // been shut down has already committed or aborted every transaction.
            _ => Excuse::None,
        };
        let reach = match self {
            Self::Stop { process } => Reach::process(holders.name(process)),
            Self::Restart { .. } => Reach::NOTHING,
            _ if targets.store.has_counters() => Reach::LOCKS,
            // The thousands of requests delay the other requests of the same process, on a slow machine by seconds.
            Self::KillWithMany { process } => Reach::process(holders.name(process)),
            _ => Reach::DATABASE,
        };
        let window = record.begin(&format!("{self:?}"), excuse, reach);
        let mut rule = None;
        match self {
            Self::Stop { process } => {
                holders.send(process, Signal::Stop)?;
                tokio::time::sleep(lasts).await;
                holders.send(process, Signal::Continue)?;
            }
            Self::Kill { process } => holders.kill(process).await?,
            Self::KillWithMany { process } => {
                if let Some(held) = holders.hold_many(process).await {
                    record.note("locks taken in bulk by killed processes", held);
                }
                holders.kill(process).await?;
            }
            Self::Restart { process } => holders.restart(process, record).await?,
            Self::RestartSql { shutdown } => postgres.restart_after(shutdown).await?,
            Self::CancelStatements => cancel_statements(postgres, lasts).await?,
            Self::CrashBackend => crash_backend(postgres).await?,
            Self::CutSql => sql.cut(),
            Self::BlackHoleSql { direction } => sql.black_hole(direction),
            Self::DelaySql { delay } => sql.delay(delay, Direction::Both),
            Self::SwallowCommit { nth } => rule = Some(sql.swallow_reply(Request::Commit, nth)),
            Self::DropCommit { nth } => rule = Some(sql.drop_request(Request::Commit, nth)),
            Self::HoldCommit { nth } => rule = Some(sql.hold_request(Request::Commit, nth)),
            Self::BlockWorkers { .. } => {}
        }
        match self {
            Self::BlackHoleSql { .. }
            | Self::DelaySql { .. }
            | Self::SwallowCommit { .. }
            | Self::DropCommit { .. }
            | Self::HoldCommit { .. } => {
                tokio::time::sleep(lasts).await;
                record.fired(rule.as_ref());
                sql.heal()?;
            }
            _ => {}
        }
        // Extend the fault's period so that it covers the messages that are still in transit.
        record.end(window, Duration::from_secs(5));
        Ok(())
    }
}

/// Selects the backends of the run's database. The faults connect to another database.
const BACKENDS: &str =
    "FROM pg_stat_activity WHERE datname LIKE 'torture%' AND backend_type = 'client backend'";

/// Cancels the statements of all backends again and again. Most statements are too short to be seen
/// running, so idle backends get the signal too.
async fn cancel_statements(postgres: &Postgres, lasts: Duration) -> Result<(), Error> {
    let cancel = format!(
        "DO $$ BEGIN WHILE clock_timestamp() < now() + interval '{} ms' LOOP \
         PERFORM pg_cancel_backend(pid) {BACKENDS}; PERFORM pg_sleep(0.002), pg_stat_clear_snapshot(); \
         END LOOP; END $$",
        lasts.as_millis()
    );
    postgres.sql(&postgres.url(), &cancel).await.map(drop)
}

/// Kills the backend with the youngest transaction, as the out-of-memory killer might. The server
/// then ends all other backends and recovers, without a restart.
async fn crash_backend(postgres: &Postgres) -> Result<(), Error> {
    let url = postgres.url();
    let youngest = format!("SELECT pid {BACKENDS} ORDER BY xact_start DESC NULLS LAST LIMIT 1");
    let Ok(backend) = postgres.sql(&url, &youngest).await?.parse() else { return Ok(()) };
    signal::send(backend, Signal::Kill)?;
    // The backend stays in the list until the recovery has cleared it.
    let listed = format!("SELECT pid {BACKENDS} AND pid = {backend}");
    let has_recovered = async || postgres.sql(&url, &listed).await.is_ok_and(|rows| rows.is_empty());
    wait_until(Duration::from_mins(1), "PostgreSQL to recover", has_recovered).await
}

/// Blocks all worker threads of one holder for longer than its session timeout, and checks two
/// things.
///
/// The session must survive, because no other fault is active. And the reaper must release every
/// lock that the process held or waited for, because the blocked tasks cannot do so themselves.
async fn block_workers(
    holders: &mut Holders,
    process: usize,
    targets: Targets<'_>,
    lasts: Duration,
    record: &Record,
) {
    /// Much longer than the wait limit, the hold limit and the grace period together.
    const REAPED: Duration = Duration::from_secs(30);

    let _stage = record.start_exclusive_fault().await;
    // Wait until the effects of earlier faults have passed.
    tokio::time::sleep(SESSION).await;
    let name = holders.name(process).to_owned();
    let mut session = None;
    let seen = wait_until(REAPED, "a process to request a lock", async || {
        let Ok(found) = targets.store.contenders().await else { return false };
        session = found.into_iter().find(|contender| contender.process == name);
        session.is_some()
    });
    let _ = seen.await;
    let reach = Reach { transactions: Affected::One(name.clone()), ..Reach::NOTHING };
    let window = record.begin(&format!("BlockWorkers {{ process: {name} }}"), Excuse::None, reach);
    if let Some(threads) = holders.block(process).await {
        record.note("worker threads blocked", threads);
        tokio::time::sleep(lasts).await;
        let mut left = Vec::new();
        let reaped = wait_until(REAPED, "the locks of a blocked process to be released", async || {
            let Ok(found) = targets.store.contenders().await else { return false };
            left = found.into_iter().filter(|contender| contender.process == name).collect();
            left.is_empty()
        });
        if reaped.await.is_err() {
            let what = format!("{name} was blocked, and the reaper did not release {left:?}");
            record.violation(Violation::NoProgress { what });
        }
        if let Some(session) = session {
            record.note("sessions of blocked processes", 1);
            let is_alive = matches!(targets.store.is_alive(&session).await, Ok(true));
            // A stall of the whole machine would excuse the lost session, but it is only recorded
            // after it ends, so wait before deciding.
            tokio::time::sleep(SESSION).await;
            if !is_alive && !record.has_disturbed(&name, window) {
                let what = format!(
                    "{name} lost session {:#x} while its worker threads were blocked",
                    session.session
                );
                record.violation(Violation::NoProgress { what });
            }
        }
        holders.unblock(process).await;
    } else {
        record.violation(Violation::NoProgress { what: format!("{name} could not be blocked") });
    }
    // The blocked callers only see their errors once they run again. zklock may also still close
    // the connections of the transactions that they begin then. Extend the fault's period to cover
    // both.
    record.end(window, SESSION);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_decides() {
        let draw = |seed| {
            let (mut deck, mut random) = (Deck::new(&DECK), Random::new(seed, &[]));
            (0..100).map(|_| Fault::draw(&mut deck, &mut random, 3)).collect::<Vec<_>>()
        };
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
    }
}
