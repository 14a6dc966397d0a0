//! One piece of work: take a lock, do something that must not be done twice at a time, give it back.

use std::sync::Arc;
use std::time::Duration;

use zklock::sqlx::{self, Connection as _, PgConnection, PgPool};
use zklock::{Error, Guard, LockPath, Locks, zk_lock};

use super::event::{LockKind, Outcome, What};
use super::log::{Log, now};
use super::random::Random;

/// The locks of a run; each has a counter of its name.
pub(super) const PATHS: [(&str, bool); 7] =
    [CROWDED, ("/fair/0", true), ("/fair/1", true), (WRAPPING, true), ("/plain/0", false), SHARED, LASTING];

/// Where readers, writers, permits and mutexes meet.
const SHARED: (&str, bool) = ("/shared", true);

/// Locked with a TTL, where the store has that.
const LASTING: (&str, bool) = ("/lasting", true);
const TTL: Duration = Duration::from_secs(6);

/// Where several tasks of one process wait behind one another, and those of other processes between them.
pub(super) const CROWDED: (&str, bool) = ("/crowded", true);

/// Its directory's sequence is about to come to the end of its numbers.
pub(super) const WRAPPING: &str = "/wrapping";

/// What all the work of a process goes through.
#[derive(Debug)]
pub(super) struct Desk {
    pub(super) locks: Locks,
    /// For readers, past the proxy that fails: so that they may be earlier than a COMMIT that is late.
    pub(super) direct: PgPool,
    pub(super) log: Log,
    pub(super) has_ttl: bool,
}

/// What is to be done, drawn before anything happens.
#[derive(Debug, Clone)]
pub(super) struct Work {
    pub(super) op: String,
    pub(super) path: &'static str,
    pub(super) fair: bool,
    kind: LockKind,
    pub(super) increments: bool,
    /// How long the body takes, in steps between which it looks at its guard.
    pub(super) steps: u64,
    pub(super) step: Duration,
    pub(super) gives: Ending,
    /// When the caller goes away, if so.
    pub(super) leaves: Option<Duration>,
    pub(super) inspects: bool,
}

/// How a body ends that is not stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Well,
    Error,
    Panic,
    /// Well, for all that it says: it has given up a COPY, and its connection is an answer behind.
    Behind,
}

impl Work {
    /// The tasks with an even number are those that crowd; one in six keeps to the path that is shared.
    pub(super) fn draw(op: String, task: usize, has_ttl: bool, random: &mut Random) -> Self {
        let drawn = PATHS[random.index(PATHS.len())];
        let (path, fair) = match task % 6 {
            0 | 2 | 4 => CROWDED,
            5 => SHARED,
            _ => drawn,
        };
        let kind = match ((path, fair), random.between(0, 10)) {
            (LASTING, _) if has_ttl => LockKind::Ttl,
            (SHARED, 0..3) => LockKind::Read,
            (SHARED, 3..7) => LockKind::Permit(2),
            (SHARED, 7..9) => LockKind::Write,
            _ => LockKind::Mutex,
        };
        let is_alone = kind.most() == 1;
        let (increments, inspects) = (is_alone && random.percent(60), is_alone && random.percent(50));
        let steps = random.between(1, 4);
        let millis = match random.between(0, 100) {
            0..70 => random.between(0, 10),
            70..92 => random.between(10, 100),
            92..97 => random.between(300, 800),
            // Longer than the lock may be held.
            _ => random.between(1_000, 1_600),
        };
        let gives = match random.between(0, 100) {
            0..5 => Ending::Error,
            5 => Ending::Panic,
            6..9 => Ending::Behind,
            _ => Ending::Well,
        };
        // In a crowd the lock is waited for longer than that.
        let leaves = random.percent(15).then(|| Duration::from_millis(random.between(0, 400)));
        let step = Duration::from_millis(millis) / u32::try_from(steps).unwrap_or(1);
        Self { op, path, fair, kind, increments, steps, step, gives, leaves, inspects }
    }

    /// Something that is quick and must come to its end.
    pub(super) fn plain(op: String, (path, fair): (&'static str, bool), has_ttl: bool) -> Self {
        let kind = if has_ttl && path == LASTING.0 { LockKind::Ttl } else { LockKind::Mutex };
        let (steps, step, gives) = (1, Duration::ZERO, Ending::Well);
        Self { op, path, fair, kind, increments: true, steps, step, gives, leaves: None, inspects: false }
    }
}

impl Desk {
    /// Does it, and writes down what happened.
    pub(super) async fn work(self: &Arc<Self>, work: Work) -> Outcome {
        let Work { op, gives, leaves, .. } = work.clone();
        self.asks(&work);
        let desk = self.clone();
        // A task, so that a panic in it is not ours.
        let mut body = tokio::spawn(async move {
            match (work.increments, work.fair) {
                (true, _) if work.kind == LockKind::Write => increment_as_writer(&desk, &work).await,
                (true, _) if work.kind == LockKind::Ttl => increment_with_ttl(&desk, &work).await,
                (true, true) => increment_in_turn(&desk, &work).await.map(drop),
                (true, false) => increment_unfairly(&desk, &work).await.map(drop),
                (false, _) => desk.read(&work).await,
            }
        });
        let done = match leaves {
            None => (&mut body).await,
            Some(after) => {
                tokio::select! {
                    done = &mut body => done,
                    () = tokio::time::sleep(after) => {
                        self.log.say(now(), &op, What::Leaving);
                        body.abort();
                        (&mut body).await
                    }
                }
            }
        };
        let (outcome, detail) = match done {
            Ok(Ok(())) => (Outcome::Ok, String::new()),
            // What it has brought upon itself.
            Ok(Err(Failure::Lock(Error::NotCommitted { .. }))) if gives == Ending::Behind => {
                (Outcome::RolledBack, String::new())
            }
            Ok(Err(failure)) => failure.outcome(),
            Err(error) if error.is_panic() => (Outcome::Panicked, String::new()),
            Err(_) => (Outcome::Cancelled, String::new()),
        };
        self.log.say(now(), &op, What::End { outcome, detail });
        outcome
    }

    fn asks(&self, work: &Work) {
        let &Work { ref op, path, fair, kind, increments, .. } = work;
        self.log.say(now(), op, What::Asked { path: path.to_owned(), fair, increments });
        if kind != LockKind::Mutex {
            self.log.say(now(), op, What::As { kind });
        }
    }

    /// Reads the counter with no transaction, and stays a while.
    async fn read(&self, work: &Work) -> Result<(), Failure> {
        let lock = match work.kind {
            LockKind::Mutex => self.locks.mutex(work.path).fair(work.fair),
            LockKind::Read => self.locks.read(work.path),
            LockKind::Write => self.locks.write(work.path),
            LockKind::Permit(permits) => self.locks.semaphore(work.path, permits),
            LockKind::Ttl => self.locks.mutex(work.path).ttl(TTL),
        };
        // So that the queue tells which work stands where. A few bytes are never given back; so is the process.
        let function: &'static str = work.op.clone().leak();
        let mut guard = lock.timeout(HOLD).wait(WAIT).function(function).acquire().await?;
        self.granted(work, &guard);
        if work.inspects && work.fair {
            self.inspect(work, &guard).await;
        }
        let read = guard.run(async {
            let value = counter(&self.direct, work.path).await?;
            self.log.say(now(), &work.op, What::Read { value });
            self.stay(work, &guard).await
        });
        read.await??;
        if work.kind == LockKind::Write {
            let reading = Work { op: format!("{}r", work.op), kind: LockKind::Read, ..work.clone() };
            self.asks(&reading);
            guard = guard.downgrade().await?;
            self.granted(&reading, &guard);
            guard.run(self.stay(&reading, &guard)).await??;
        }
        guard.release().await?;
        Ok(())
    }

    async fn inspect(&self, work: &Work, guard: &Guard) {
        let asked = now();
        let Ok(queue) = self.locks.inspect(work.path).await else { return };
        let names = queue.into_iter().map(|entry| entry.function.unwrap_or_default());
        let ahead = names.take_while(|name| *name != work.op).collect();
        self.log.say(asked, &work.op, What::Queue { ahead });
        self.held(work, guard);
    }

    fn granted(&self, work: &Work, guard: &Guard) {
        self.log.say(now(), &work.op, What::Granted { token: token(guard) });
        self.held(work, guard);
    }

    fn held(&self, work: &Work, guard: &Guard) {
        // Before the question: what is true afterwards was true all the time since the grant.
        let at = now();
        if guard.is_held() {
            self.log.say(at, &work.op, What::Held);
        }
    }

    async fn stay(&self, work: &Work, guard: &Guard) -> Result<(), Failure> {
        for _ in 0..work.steps {
            self.held(work, guard);
            tokio::time::sleep(work.step).await;
        }
        self.held(work, guard);
        match work.gives {
            Ending::Well | Ending::Behind => Ok(()),
            Ending::Error => Err(Failure::OnPurpose),
            Ending::Panic => panic!("on purpose"),
        }
    }

    /// Reads in one statement and writes in another what was computed in between, which is wrong for whoever is not
    /// alone.
    async fn increment(&self, work: &Work, guard: &Guard, tx: &mut PgConnection) -> Result<(), Failure> {
        self.granted(work, guard);
        let value = counter(&mut *tx, work.path).await? + 1;
        self.stay(work, guard).await?;
        if work.gives == Ending::Behind {
            return fall_behind(tx, work.path).await;
        }
        sqlx::query("UPDATE counter SET value = $1 WHERE path = $2")
            .bind(value)
            .bind(work.path)
            .execute(&mut *tx)
            .await?;
        sqlx::query("INSERT INTO increment (path, value, token, op) VALUES ($1, $2, $3, $4)")
            .bind(work.path)
            .bind(value)
            .bind(token(guard))
            .bind(&work.op)
            .execute(tx)
            .await?;
        self.held(work, guard);
        Ok(())
    }
}

/// Gives up a COPY, writes what must never be committed, and notices nothing.
async fn fall_behind(tx: &mut PgConnection, path: &str) -> Result<(), Failure> {
    let mut inner = tx.begin().await?;
    drop(inner.copy_in_raw("COPY increment FROM STDIN").await?);
    let _ = inner.rollback().await;
    for _ in 0..2 {
        let _ =
            sqlx::query("UPDATE counter SET value = -1 WHERE path = $1").bind(path).execute(&mut *tx).await;
    }
    Ok(())
}

const HOLD: Duration = Duration::from_secs(1);
const WAIT: Duration = Duration::from_secs(3);

#[zk_lock(path = path(work), timeout = "1s", wait = "3s", locks = desk.locks, transactional)]
async fn increment_in_turn(
    desk: &Desk,
    work: &Work,
    #[guard] guard: &Guard,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Failure> {
    desk.increment(work, guard, tx).await
}

#[zk_lock(path = path(work), fair = false, timeout = "1s", wait = "3s", locks = desk.locks, transactional)]
async fn increment_unfairly(
    desk: &Desk,
    work: &Work,
    #[guard] guard: &Guard,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Failure> {
    desk.increment(work, guard, tx).await
}

#[zk_lock(path = path(work), write, timeout = "1s", wait = "3s", locks = desk.locks, transactional)]
async fn increment_as_writer(
    desk: &Desk,
    work: &Work,
    #[guard] guard: &Guard,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Failure> {
    desk.increment(work, guard, tx).await
}

#[zk_lock(path = path(work), ttl = TTL, timeout = "1s", wait = "3s", locks = desk.locks, transactional)]
async fn increment_with_ttl(
    desk: &Desk,
    work: &Work,
    #[guard] guard: &Guard,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Failure> {
    desk.increment(work, guard, tx).await
}

fn path(work: &Work) -> Result<LockPath, Error> {
    LockPath::try_from(work.path)
}

/// Tokens of two ensembles do not compare, so it says which one.
fn token(guard: &Guard) -> String {
    let token = guard.fencing_token();
    format!("{}/{token}", token.ensemble())
}

async fn counter(database: impl sqlx::PgExecutor<'_>, path: &str) -> sqlx::Result<i64> {
    sqlx::query_scalar("SELECT value FROM counter WHERE path = $1").bind(path).fetch_one(database).await
}

/// Why a piece of work did not come to its end.
#[derive(Debug)]
pub(super) enum Failure {
    Lock(Error),
    /// The body's own, so that it is rolled back.
    Sql(sqlx::Error),
    OnPurpose,
}

impl Failure {
    fn outcome(&self) -> (Outcome, String) {
        let error = match self {
            Self::OnPurpose => return (Outcome::RolledBack, String::new()),
            Self::Sql(error) => return (Outcome::RolledBack, error.to_string()),
            Self::Lock(error) => error,
        };
        let outcome = match error {
            Error::Busy { .. } => Outcome::Busy,
            Error::Unavailable { .. } => Outcome::Unavailable,
            Error::Overrun { .. } => Outcome::Overrun,
            Error::Lost { .. } => Outcome::Lost,
            Error::Fenced { .. } => Outcome::Fenced,
            Error::ForeignFence { .. } => Outcome::ForeignFence,
            Error::NotCommitted { .. } => Outcome::NotCommitted,
            Error::TransactionEnded { .. } => Outcome::TransactionEnded,
            Error::CommitUnknown { .. } => Outcome::CommitUnknown,
            Error::Database { .. } => Outcome::Database,
            Error::Backend { .. } | Error::Closed => Outcome::Backend,
            _ => Outcome::Unexpected,
        };
        (outcome, error.to_string())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Lock(error)
    }
}

impl From<sqlx::Error> for Failure {
    fn from(error: sqlx::Error) -> Self {
        Self::Sql(error)
    }
}
