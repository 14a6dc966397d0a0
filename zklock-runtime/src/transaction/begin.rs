use std::{future::Future, io, pin::pin, sync::Arc, time::Duration};

use sqlx::{ConnectOptions, Pool, pool::PoolConnection};
use tokio::{runtime::Handle, sync::oneshot::Sender};
use uuid::Uuid;

use super::{
    Tx, TxSpec,
    database::{Database, Limits},
    fence::{CLOSED, Fence, NotReady, Row, Stored},
    once::{self, Claim, Once},
    session::{self, Phase, Session},
    stop::Running,
    tables::{Needs, pool_id},
    unbroken::Unbroken,
};
use crate::{
    background::thread::Background,
    error::{Cause, Error, LostReason},
    hold::Hold,
};

/// How long a connection is still waited for that nobody wants any more.
const LINGER: Duration = Duration::from_secs(1);
/// How long a database may take to answer that is asked whether it is there.
const PROBE: Duration = Duration::from_millis(500);

/// Begins, and goes on with that when the caller goes away: a connection on which BEGIN was cut short would give its
/// next borrower a transaction that nobody ends.
pub(crate) async fn begin<'a, DB: Database>(
    pool: Pool<DB>,
    hold: &Arc<Hold>,
    spec: TxSpec,
    background: &Arc<Background>,
    fence: &Arc<Fence>,
    grace: Duration,
    once: Option<Arc<Once>>,
) -> Result<Tx<'a, DB>, Error> {
    let Ok(runtime) = Handle::try_current() else {
        return Err(failed(hold, "a transaction needs a Tokio runtime, and there is none here"));
    };
    let (hold, background, fence) = (hold.clone(), background.clone(), fence.clone());
    let work = Begin { pool, hold: hold.clone(), spec, background, fence, grace, once };
    let begun = Unbroken::new(runtime, |reply| work.run(reply)).await;
    begun.unwrap_or_else(|| Err(failed(&hold, "the Tokio runtime is shutting down")))
}

struct Begin<DB: Database> {
    pool: Pool<DB>,
    hold: Arc<Hold>,
    spec: TxSpec,
    background: Arc<Background>,
    fence: Arc<Fence>,
    grace: Duration,
    /// For a call that happens once.
    once: Option<Arc<Once>>,
}

/// A transaction that has taken its lock by itself, and raised its fence row.
pub(super) struct Begun<DB: Database> {
    pub(super) connection: PoolConnection<DB>,
    pub(super) writer: Uuid,
    pub(super) mark: DB::Mark,
    /// It has inserted the record of `once`.
    pub(super) is_claimed: bool,
}

/// What the caller gets. That it rolls back when it is dropped counts on the way too.
type Reply<DB> = Sender<Result<Tx<'static, DB>, Error>>;

impl<DB: Database> Begin<DB> {
    async fn run(self, mut reply: Reply<DB>) {
        #[cfg(any(feature = "postgres", feature = "mysql"))]
        let begun = self.hold.take_connection::<Begun<DB>>();
        #[cfg(not(any(feature = "postgres", feature = "mysql")))]
        let begun: Option<Begun<DB>> = None;
        let is_claimed = begun.as_ref().map(|begun| begun.is_claimed);
        let (taken, marked) = begun.map(|begun| (begun.connection, (begun.writer, begun.mark))).unzip();
        let mut acquire = pin!(async {
            match taken {
                Some(connection) => Ok(connection),
                None => self.pool.acquire().await,
            }
        });
        let mut over = pin!(session::over(&self.hold));
        let connection = tokio::select! {
            biased;
            connection = &mut acquire => connection,
            () = reply.closed() => return linger(acquire).await,
            reason = &mut over => {
                let error = match self.unreachable().await {
                    Some(error) if reason == LostReason::Overrun => failed(&self.hold, error),
                    _ => self.hold.error(reason),
                };
                let _ = reply.send(Err(error));
                return linger(acquire).await;
            }
        };
        let mut connection = match connection {
            Ok(connection) => connection,
            Err(error) => {
                let error = self.unreachable().await.unwrap_or(error);
                let _ = reply.send(Err(failed(&self.hold, error)));
                return;
            }
        };
        // A transaction that has taken its lock has used them already.
        let names = if is_claimed.is_some() {
            Ok(self.fence.tables.of(&self.pool))
        } else {
            let needs = Needs { fence: !self.spec.unfenced, once: self.once.is_some() };
            tokio::select! {
                biased;
                names = self.fence.tables.locate(&mut *connection, &self.pool, needs) => names.map_err(|error| self.judge(error)),
                reason = &mut over => Err(self.hold.error(reason)),
            }
        };
        let names = match names {
            Ok(names) => names,
            Err(error) => {
                connection.close_on_drop();
                let _ = reply.send(Err(error));
                return;
            }
        };
        let table = (!self.spec.unfenced).then(|| names.fence.clone());
        let running = Running::new(&self.pool, &self.hold, &self.background, table, marked);
        let mut session = Box::new(Session::new(connection, running, &self.hold, self.grace));
        let start = async {
            match is_claimed {
                Some(is_claimed) => self.go_on(&mut session, &names.once, is_claimed).await,
                None => self.start(&mut session, &names.once).await,
            }
        };
        let begun = tokio::select! {
            biased;
            begun = start => begun,
            reason = over => {
                // Whoever waits need not wait for the clean-up, which the lock waits for.
                let _ = reply.send(Err(self.hold.error(reason)));
                return session::clean_up(session).await;
            }
        };
        match begun {
            Ok(()) => {
                if let Some(claim) = session.claim.as_ref().filter(|claim| claim.once.keep.is_some()) {
                    once::clean_up_soon(&self.pool, &claim.table);
                }
                let _ = reply.send(Ok(Tx::own(session)));
            }
            Err(error) => {
                session::clean_up(session).await;
                let _ = reply.send(Err(error));
            }
        }
    }

    /// Why the pool has no connection, if it is not that all are in use: while the database is down, a pool tries on and says
    /// nothing but that it takes long.
    async fn unreachable(&self) -> Option<sqlx::Error> {
        if DB::IN_PROCESS {
            return None;
        }
        match tokio::time::timeout(PROBE, self.pool.connect_options().connect()).await {
            Ok(Ok(connection)) => {
                drop(connection);
                None
            }
            Ok(Err(error)) => Some(error),
            Err(_) => {
                Some(sqlx::Error::Io(io::Error::new(io::ErrorKind::TimedOut, "the database does not answer")))
            }
        }
    }

    /// Goes on with the transaction that has taken the lock. It is never begun again: the lock would be gone.
    async fn go_on(
        &self,
        session: &mut Session<DB>,
        records: &Arc<str>,
        is_claimed: bool,
    ) -> Result<(), Error> {
        session.enter(Phase::Open);
        self.hold.check().map_err(|reason| self.hold.error(reason))?;
        let Some(once) = &self.once else { return Ok(()) };
        let connection = session.connection()?;
        let claim = if is_claimed {
            Claim::first::<DB>(connection, records, once)
        } else {
            let claim = once::claim::<DB>(connection, None, None, records, once).await;
            claim
                .and_then(|claim| claim.ok_or(sqlx::Error::RowNotFound))
                .map_err(|error| self.judge(error))?
        };
        session.claim = Some(claim);
        Ok(())
    }

    /// BEGIN and the first statement.
    async fn start(&self, session: &mut Session<DB>, records: &Arc<str>) -> Result<(), Error> {
        let running = session.running().clone();
        if DB::ONE_WRITER {
            session.turn = self.fence.writers.turn(pool_id(&self.pool)).await;
        }
        let mut changed = 0;
        let mut conflicts = 0;
        loop {
            // The lock may have gone while the connection was waited for.
            self.hold.check().map_err(|reason| self.hold.error(reason))?;
            session.enter(Phase::Busy);
            for row in running.rows() {
                let ready = self.fence.prepare(session.connection()?, &self.pool, row).await;
                ready.map_err(|error| not_ready::<DB>(&self.hold, error))?;
                self.hold.check().map_err(|reason| self.hold.error(reason))?;
            }
            let began = DB::begin(session.connection()?, &running.mark, self.limits()).await;
            began.map_err(|error| self.judge(error))?;
            session.enter(Phase::Open);
            match self.first_statements(session, &running, records).await {
                Ok(None) => return Ok(()),
                Ok(Some((hold, row))) => {
                    // Two looks that contradict the refusal are taken for what they may be, and not for ever.
                    changed += 1;
                    self.undo(session).await?;
                    let stored = DB::look(session.connection()?, &row.table, &row.key).await;
                    let stored = stored.map_err(|error| failed(&self.hold, error))?;
                    if stored.is_none() {
                        self.fence.forget(&self.pool, row);
                    }
                    refused(hold, row, stored.as_ref(), changed > 3)?;
                }
                Err(error) if DB::is_missing_once_table(&error) && changed < 3 => {
                    changed += 1;
                    self.undo(session).await?;
                    self.create_once_table(session, records).await?;
                }
                // Dropped since it was last seen.
                Err(error) if DB::is_missing_table(&error) && running.row.is_some() && changed < 3 => {
                    changed += 1;
                    self.undo(session).await?;
                    running.rows().for_each(|row| self.fence.forget(&self.pool, row));
                }
                // Of two that want the row at the strict levels of isolation, one is told to try again.
                Err(error) if DB::is_conflict(&error) && conflicts < CONFLICTS => {
                    self.undo(session).await?;
                    conflicts += 1;
                    let pause = pause(conflicts);
                    tracing::warn!(
                        target: "zklock", path = %self.hold.path(), %error, conflicts, ?pause,
                        "the row of the fence, or of `once`, is in dispute; the transaction is begun again"
                    );
                    tokio::time::sleep(pause).await;
                }
                Err(error) => return Err(self.judge(error)),
            }
        }
    }

    /// Raises the fence rows, if there are some, and claims the key of a call that happens once. `Some` with the first row that is
    /// not to be raised by us, and the hold on its path.
    async fn first_statements<'r>(
        &'r self,
        session: &mut Session<DB>,
        running: &'r Running<DB>,
        records: &Arc<str>,
    ) -> sqlx::Result<Option<(&'r Arc<Hold>, &'r Row)>> {
        let Ok(connection) = session.connection() else { return Err(sqlx::Error::PoolClosed) };
        let mark = &running.mark;
        let mut rows = self.hold.parts().iter().zip(running.rows());
        let first = rows.next();
        let row = first.map(|(_, row)| row);
        let is_raised = if let Some(once) = &self.once {
            let claim = once::claim::<DB>(connection, Some(mark), row, records, once).await?;
            let is_claimed = claim.is_some();
            session.claim = claim;
            is_claimed
        } else if let Some(row) = row {
            DB::raise(connection, Some(mark), row).await?
        } else {
            DB::identify(connection, mark).await?;
            true
        };
        if !is_raised {
            // Without a fence there is nothing that could refuse.
            return first.map(Some).ok_or(sqlx::Error::RowNotFound);
        }
        for (hold, row) in rows {
            let Ok(connection) = session.connection() else { return Err(sqlx::Error::PoolClosed) };
            if !DB::raise_another(connection, mark, row).await? {
                return Ok(Some((hold, row)));
            }
        }
        Ok(None)
    }

    /// Outside of a transaction.
    async fn create_once_table(&self, session: &mut Session<DB>, table: &str) -> Result<(), Error> {
        if !self.fence.migrates() {
            return Err(once::no_table::<DB>(&self.hold, None));
        }
        match DB::create_once_table(session.connection()?, table).await {
            Err(error) if DB::is_forbidden(&error) => Err(once::no_table::<DB>(&self.hold, Some(&error))),
            // Two that create it at once may both fail on the server's own catalogue: the next claim tells.
            Ok(()) | Err(sqlx::Error::Database(_)) => Ok(()),
            Err(error) => Err(failed(&self.hold, error)),
        }
    }

    /// Rolls back, with the connection kept for the next try.
    async fn undo(&self, session: &mut Session<DB>) -> Result<(), Error> {
        // Else the next try would take a repeat for a call inside of itself.
        session.claim = None;
        let running = session.running().clone();
        let connection = session.connection()?;
        let undone = async {
            DB::let_run(connection).await?;
            DB::roll_back(connection).await
        };
        undone.await.map_err(|error| failed(&self.hold, error))?;
        let restored = DB::restore(session.connection()?, &running.mark).await;
        restored.map_err(|error| failed(&self.hold, error))
    }

    fn limits(&self) -> Limits {
        Limits {
            remaining: self.hold.remaining(),
            grace: self.grace,
            isolation: self.spec.isolation,
            fenced: !self.spec.unfenced,
        }
    }

    /// A statement that failed because the time was up is told as that.
    fn judge(&self, error: sqlx::Error) -> Error {
        match self.hold.check() {
            Ok(()) => failed(&self.hold, error),
            Err(reason) => self.hold.error(reason),
        }
    }
}

/// Waits a moment longer for a connection that nobody wants any more: a pool that is left while it looks at an idle
/// connection closes it, which is a waste, and the end of a database in memory.
pub(super) async fn linger(acquire: impl Future) {
    drop(tokio::time::timeout(LINGER, acquire).await);
}

/// How often a transaction is begun again that had to give way: some seconds.
const CONFLICTS: u32 = 12;

/// Half of it by chance, so that two that gave way to each other do not meet again.
fn pause(conflicts: u32) -> Duration {
    let longest = 5_000_u64 << conflicts.min(7);
    let chance = u64::from(Uuid::new_v4().as_fields().0);
    Duration::from_micros(longest / 2 + chance % (longest / 2))
}

/// What a row that was not raised means. `Ok` when it is to be tried again.
pub(crate) fn refused(hold: &Hold, row: &Row, stored: Option<&Stored>, enough: bool) -> Result<(), Error> {
    let path = hold.path().clone();
    match stored {
        None if enough => Err(failed(hold, "the fence row is deleted again and again")),
        None => Ok(()),
        Some(stored) if stored.ensemble != row.ensemble => Err(Error::ForeignFence {
            path,
            theirs: stored.ensemble_name(),
            ours: hold.token().ensemble().to_string(),
        }),
        Some(stored) if stored.token == CLOSED => Err(Error::ForeignFence {
            path,
            theirs: "(the one that has adopted all rows)".to_owned(),
            ours: hold.token().ensemble().to_string(),
        }),
        Some(stored) if row.may_follow(stored) && !enough => Ok(()),
        Some(_) => Err(Error::Fenced { path }),
    }
}

pub(crate) fn not_ready<DB: Database>(hold: &Hold, error: NotReady) -> Error {
    match error {
        // Not of the database's making, and no better the next time.
        NotReady::NoTable(why) => {
            let why = why.map(|error| format!(" and may not be created ({error})")).unwrap_or_default();
            Error::Config {
                reason: format!(
                    "the table `zklock_fence` is missing{why}, so the transaction under lock \"{}\" was not begun; \
                     create it once with: {}",
                    hold.path(),
                    DB::FENCE_TABLE
                ),
            }
        }
        NotReady::Failed(error) => failed(hold, error),
    }
}

pub(crate) fn failed(hold: &Hold, error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Database { path: hold.path().clone(), source: Cause::new(error) }
}
