//! The operations that holders run: take a lock, read or increment its counter, and release the
//! lock.

use std::sync::Arc;
use std::time::Duration;

use zklock::sqlx::{self, Connection as _, PgConnection, PgPool};
use zklock::{Error, Guard, LockPath, Locks, zk_lock};

use super::event::{LockKind, Outcome, What};
use super::log::{Log, now};
use super::nested::{self, FENCED, Nesting};
use super::random::Random;
use super::transfers::{self, ACCOUNTS};

/// The lock paths of a run, each with a flag for whether it is fair. Each path has a counter of the
/// same name.
pub(super) const PATHS: [(&str, bool); 8] = [
    CROWDED,
    ("/fair/0", true),
    ("/fair/1", true),
    (WRAPPING, true),
    ("/plain/0", false),
    SHARED,
    WITH_TTL,
    FENCED,
];

/// The path on which read locks, write locks, semaphores and mutexes are mixed.
const SHARED: (&str, bool) = ("/shared", true);

/// The path that is locked with a time to live, if the store supports that.
const WITH_TTL: (&str, bool) = ("/lasting", true);
const TTL: Duration = Duration::from_secs(6);

/// The most contended path. Its queue mixes several tasks of one process with tasks of other
/// processes.
pub(super) const CROWDED: (&str, bool) = ("/crowded", true);

/// The path whose ZooKeeper sequence counter is about to overflow.
pub(super) const WRAPPING: &str = "/wrapping";

/// Runs the operations of one holder process, and owns the connections and the log that they share.
#[derive(Debug)]
pub(super) struct Runner {
    pub(super) locks: Locks,
    /// The pool for the transactions that an operation begins itself.
    pub(super) pool: PgPool,
    /// A pool for readers that bypasses the proxy, so that a read can overtake a delayed COMMIT.
    pub(super) direct: PgPool,
    pub(super) log: Log,
    pub(super) has_ttl: bool,
    /// Whether the locks and the accounts are stored in MariaDB or MySQL.
    pub(super) has_mysql: bool,
}

/// The plan of one operation, which is drawn at random before the operation starts.
#[derive(Debug, Clone)]
pub(super) struct Work {
    pub(super) op: String,
    pub(super) path: &'static str,
    /// The other path of a transfer between two accounts.
    pub(super) second: Option<&'static str>,
    pub(super) fair: bool,
    kind: LockKind,
    pub(super) increments: bool,
    pub(super) nesting: Option<Nesting>,
    /// The pause before COMMIT, if the operation begins its transaction itself.
    pub(super) commit_delay: Duration,
    /// The body sleeps `steps` times for `step`, and checks its guard between the sleeps.
    pub(super) steps: u64,
    pub(super) step: Duration,
    pub(super) ending: Ending,
    /// The delay after which the caller cancels the operation, if it does.
    pub(super) cancel_after: Option<Duration>,
    pub(super) inspects: bool,
}

/// How the body ends if it is not cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Success,
    Error,
    Panic,
    /// The body returns `Ok` after abandoning a COPY, which leaves its connection one reply out of
    /// step.
    AbandonedCopy,
}

impl Ending {
    /// Returns the result of the body, or panics.
    pub(super) fn result(self) -> Result<(), Failure> {
        match self {
            Self::Success | Self::AbandonedCopy => Ok(()),
            Self::Error => Err(Failure::OnPurpose),
            Self::Panic => panic!("on purpose"),
        }
    }
}

impl Work {
    /// Draws a random operation. Tasks with an even number always use the crowded path. One task
    /// in six always uses the shared path, and one or two use the accounts and the fenced path.
    pub(super) fn draw(op: String, task: usize, has_ttl: bool, random: &mut Random) -> Self {
        let drawn = PATHS[random.index(PATHS.len())];
        let (path, fair) = match task % 6 {
            0 | 2 | 4 => CROWDED,
            5 => SHARED,
            3 if random.percent(60) => drawn,
            _ if random.percent(40) => FENCED,
            _ => (ACCOUNTS[random.index(ACCOUNTS.len())], true),
        };
        let is_account = ACCOUNTS.contains(&path);
        let kind = match ((path, fair), random.between(0, 10)) {
            (WITH_TTL, _) if has_ttl => LockKind::Ttl,
            (SHARED, 0..3) => LockKind::Read,
            (SHARED, 3..7) => LockKind::Permit(2),
            (SHARED, 7..9) => LockKind::Write,
            _ => LockKind::Mutex,
        };
        let is_alone = kind.max_holders() == 1;
        // A few operations hold an account without a transaction, so that both forms of lock meet.
        let increments = path == FENCED.0 || (is_alone && random.percent(if is_account { 90 } else { 60 }));
        let may_nest = increments && fair && kind == LockKind::Mutex && !is_account;
        let nesting = Nesting::draw(path, random).filter(|_| may_nest);
        let op = op + nesting.map_or("", Nesting::suffix);
        let inspects = is_alone && random.percent(50);
        let second = ACCOUNTS[random.index(ACCOUNTS.len())];
        let second = (is_account && increments && second != path).then_some(second);
        let steps = random.between(1, 4);
        let millis = match random.between(0, 100) {
            0..70 => random.between(0, 10),
            70..92 => random.between(10, 100),
            92..97 => random.between(300, 800),
            // These bodies run for longer than the hold limit of one second.
            _ => random.between(1_000, 1_600),
        };
        let ending = match random.between(0, 100) {
            0..5 => Ending::Error,
            5 => Ending::Panic,
            6..9 if !is_account && nesting.is_none() => Ending::AbandonedCopy,
            _ => Ending::Success,
        };
        // On the crowded path, waiting takes longer than this delay, so waiters get cancelled too.
        let cancel_after = random.percent(15).then(|| Duration::from_millis(random.between(0, 400)));
        let step = Duration::from_millis(millis) / u32::try_from(steps).unwrap_or(1);
        Self {
            op,
            path,
            second,
            fair,
            kind,
            increments,
            nesting,
            commit_delay: Nesting::draw_commit_delay(random),
            steps,
            step,
            ending,
            cancel_after,
            inspects,
        }
    }

    /// Returns an operation id and a path for each path that the operation locks. The history treats
    /// each of them as an operation of its own.
    pub(super) fn parts(&self) -> Vec<(String, &'static str)> {
        let second = self.second.map(|path| (format!("{}b", self.op), path));
        [(self.op.clone(), self.path)].into_iter().chain(second).collect()
    }

    /// Returns a short increment that must succeed when no fault is active.
    pub(super) fn plain(op: String, (path, fair): (&'static str, bool), has_ttl: bool) -> Self {
        let kind = if has_ttl && path == WITH_TTL.0 { LockKind::Ttl } else { LockKind::Mutex };
        let (steps, step, ending) = (1, Duration::ZERO, Ending::Success);
        Self {
            op,
            path,
            second: None,
            fair,
            kind,
            increments: true,
            nesting: None,
            commit_delay: Duration::ZERO,
            steps,
            step,
            ending,
            cancel_after: None,
            inspects: false,
        }
    }
}

impl Runner {
    /// Runs one operation, logs its events and returns its outcome.
    pub(super) async fn work(self: &Arc<Self>, work: Work) -> Outcome {
        let (plan, Work { ending, cancel_after, .. }) = (work.clone(), work.clone());
        self.asks(&work);
        let runner = self.clone();
        // Run the body as a separate task, so that a panic in the body does not unwind this task.
        let mut body = tokio::spawn(async move {
            match (work.increments, work.fair) {
                _ if work.nesting.is_some() => nested::run(&runner, &work).await,
                (true, _) if ACCOUNTS.contains(&work.path) => transfers::run(&runner, &work).await,
                (true, _) if work.kind == LockKind::Write => increment_as_writer(&runner, &work).await,
                (true, _) if work.kind == LockKind::Ttl => increment_with_ttl(&runner, &work).await,
                (true, true) => increment_fairly(&runner, &work).await.map(drop),
                (true, false) => increment_unfairly(&runner, &work).await.map(drop),
                (false, _) => runner.read(&work).await,
            }
        });
        let done = match cancel_after {
            None => (&mut body).await,
            Some(after) => {
                tokio::select! {
                    done = &mut body => done,
                    () = tokio::time::sleep(after) => {
                        self.log_all(now(), &plan, &What::Leaving);
                        body.abort();
                        (&mut body).await
                    }
                }
            }
        };
        let (outcome, detail) = match done {
            Ok(Ok(())) => (Outcome::Ok, String::new()),
            // The body caused this error itself by abandoning a COPY, so the error needs no fault
            // as a cause.
            Ok(Err(Failure::Lock(Error::NotCommitted { .. }))) if ending == Ending::AbandonedCopy => {
                (Outcome::RolledBack, String::new())
            }
            Ok(Err(failure)) => failure.outcome(),
            Err(error) if error.is_panic() => (Outcome::Panicked, String::new()),
            Err(_) => (Outcome::Cancelled, String::new()),
        };
        self.log_all(now(), &plan, &What::End { outcome, detail });
        outcome
    }

    /// Logs `what` for each path of the operation.
    fn log_all(&self, at: u64, work: &Work, what: &What) {
        work.parts().iter().for_each(|(op, _)| self.log.append(at, op, what.clone()));
    }

    fn asks(&self, work: &Work) {
        let &Work { ref op, fair, kind, increments, .. } = work;
        for (op, path) in work.parts() {
            self.log.append(now(), &op, What::Asked { path: path.to_owned(), fair, increments });
        }
        if kind != LockKind::Mutex {
            self.log.append(now(), op, What::As { kind });
        }
    }

    /// Takes the lock, reads the counter without a transaction, and keeps the lock for the planned
    /// time.
    async fn read(&self, work: &Work) -> Result<(), Failure> {
        let lock = match work.kind {
            LockKind::Mutex => self.locks.mutex(work.path).fair(work.fair),
            LockKind::Read => self.locks.read(work.path),
            LockKind::Write => self.locks.write(work.path),
            LockKind::Permit(permits) => self.locks.semaphore(work.path, permits),
            LockKind::Ttl => self.locks.mutex(work.path).ttl(TTL),
        };
        // Pass the operation id as the function name, so that queue entries identify their
        // operation. This leaks a few bytes per operation, which is harmless in a short-lived
        // process.
        let function: &'static str = work.op.clone().leak();
        let mut guard = lock.timeout(HOLD).wait(WAIT).function(function).acquire().await?;
        self.granted(work, &guard);
        if work.inspects && work.fair {
            self.inspect(work, &guard).await;
        }
        let read = guard.run(async {
            if !(self.has_mysql && ACCOUNTS.contains(&work.path)) {
                let value = counter(&self.direct, work.path).await?;
                self.log.append(now(), &work.op, What::Read { value });
            }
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
        self.log.append(asked, &work.op, What::Queue { ahead });
        self.held(work, guard);
    }

    pub(super) fn granted(&self, work: &Work, guard: &Guard) {
        for (op, path) in work.parts() {
            self.log.append(now(), &op, What::Granted { token: token(guard, path) });
        }
        self.held(work, guard);
    }

    pub(super) fn held(&self, work: &Work, guard: &Guard) {
        // Read the time before calling `is_held`. If the lock is still held afterwards, it was held
        // at `at`.
        let at = now();
        if guard.is_held() {
            self.log_all(at, work, &What::Held);
        }
    }

    pub(super) async fn stay(&self, work: &Work, guard: &Guard) -> Result<(), Failure> {
        for _ in 0..work.steps {
            self.held(work, guard);
            tokio::time::sleep(work.step).await;
        }
        self.held(work, guard);
        work.ending.result()
    }

    /// Increments the counter with separate read and write statements. Without mutual exclusion,
    /// this would lose updates.
    pub(super) async fn increment(
        &self,
        work: &Work,
        guard: &Guard,
        tx: &mut PgConnection,
    ) -> Result<(), Failure> {
        self.granted(work, guard);
        let value = counter(&mut *tx, work.path).await? + 1;
        self.stay(work, guard).await?;
        if work.ending == Ending::AbandonedCopy {
            return abandon_copy(tx, work.path).await;
        }
        write_counter(tx, work, value, &token(guard, work.path)).await?;
        self.held(work, guard);
        Ok(())
    }
}

/// Sets the counter to `value`, and records the increment.
pub(super) async fn write_counter(
    tx: &mut PgConnection,
    work: &Work,
    value: i64,
    token: &str,
) -> sqlx::Result<()> {
    sqlx::query("UPDATE counter SET value = $1 WHERE path = $2")
        .bind(value)
        .bind(work.path)
        .execute(&mut *tx)
        .await?;
    sqlx::query("INSERT INTO increment (path, value, token, op) VALUES ($1, $2, $3, $4)")
        .bind(work.path)
        .bind(value)
        .bind(token)
        .bind(&work.op)
        .execute(tx)
        .await?;
    Ok(())
}

/// Abandons a COPY, then sends updates that must never be committed, and ignores all errors.
async fn abandon_copy(tx: &mut PgConnection, path: &str) -> Result<(), Failure> {
    let mut inner = tx.begin().await?;
    drop(inner.copy_in_raw("COPY increment FROM STDIN").await?);
    let _ = inner.rollback().await;
    for _ in 0..2 {
        let _ =
            sqlx::query("UPDATE counter SET value = -1 WHERE path = $1").bind(path).execute(&mut *tx).await;
    }
    Ok(())
}

pub(super) const HOLD: Duration = Duration::from_secs(1);
pub(super) const WAIT: Duration = Duration::from_secs(3);

#[zk_lock(path = path(work), timeout = "1s", wait = "3s", locks = runner.locks, transactional)]
async fn increment_fairly(
    runner: &Runner,
    work: &Work,
    #[guard] guard: &Guard,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Failure> {
    runner.increment(work, guard, tx).await
}

#[zk_lock(path = path(work), fair = false, timeout = "1s", wait = "3s", locks = runner.locks, transactional)]
async fn increment_unfairly(
    runner: &Runner,
    work: &Work,
    #[guard] guard: &Guard,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Failure> {
    runner.increment(work, guard, tx).await
}

#[zk_lock(path = path(work), write, timeout = "1s", wait = "3s", locks = runner.locks, transactional)]
async fn increment_as_writer(
    runner: &Runner,
    work: &Work,
    #[guard] guard: &Guard,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Failure> {
    runner.increment(work, guard, tx).await
}

#[zk_lock(path = path(work), ttl = TTL, timeout = "1s", wait = "3s", locks = runner.locks, transactional)]
async fn increment_with_ttl(
    runner: &Runner,
    work: &Work,
    #[guard] guard: &Guard,
    #[tx] tx: &mut PgConnection,
) -> Result<(), Failure> {
    runner.increment(work, guard, tx).await
}

pub(super) fn path(work: &Work) -> Result<LockPath, Error> {
    LockPath::try_from(work.path)
}

/// Formats the fencing token of `path` with its ensemble id, because tokens of different ensembles
/// are not comparable.
pub(super) fn token(guard: &Guard, path: &str) -> String {
    let found = guard.tokens().find(|(locked, _)| locked.as_str() == path);
    found.map_or_else(String::new, |(_, token)| format!("{}/{token}", token.ensemble()))
}

pub(super) async fn counter(database: impl sqlx::PgExecutor<'_>, path: &str) -> sqlx::Result<i64> {
    sqlx::query_scalar("SELECT value FROM counter WHERE path = $1").bind(path).fetch_one(database).await
}

/// The reason why an operation failed.
#[derive(Debug)]
pub(super) enum Failure {
    Lock(Error),
    /// A statement in the body failed, so the transaction is rolled back.
    Sql(sqlx::Error),
    /// A transaction that the operation began itself may or may not have committed.
    Unknown(String),
    OnPurpose,
}

impl Failure {
    fn outcome(&self) -> (Outcome, String) {
        let error = match self {
            Self::OnPurpose => return (Outcome::RolledBack, String::new()),
            Self::Sql(error) => return (Outcome::RolledBack, error.to_string()),
            Self::Unknown(why) => return (Outcome::CommitUnknown, why.clone()),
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
