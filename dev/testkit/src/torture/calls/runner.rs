//! The bodies of the operations, which read or increment a counter and log what they see.

use zklock::sqlx::{self, Connection as _, PgConnection, PgPool};
use zklock::{Guard, Locks};

use super::failure::Failure;
use super::work::{Ending, HOLD, TTL, WAIT, Work};
use crate::torture::event::{LockKind, What};
use crate::torture::log::{Log, now};
use crate::torture::paths::ACCOUNTS;

/// Runs the operations of one holder process, and owns the connections and the log that they share.
#[derive(Debug)]
pub(crate) struct Runner {
    pub(crate) locks: Locks,
    /// The pool for the transactions that an operation begins itself.
    pub(crate) pool: PgPool,
    /// A pool for readers that bypasses the proxy, so that a read can overtake a delayed COMMIT.
    pub(crate) direct: PgPool,
    pub(crate) log: Log,
    pub(crate) has_ttl: bool,
    /// Whether the locks and the accounts are stored in MariaDB or MySQL.
    pub(crate) has_mysql: bool,
    /// Whether the locks are stored in PostgreSQL, so that a transaction of the application can hold them.
    pub(crate) has_takeover: bool,
}

impl Runner {
    /// Logs `what` for each path of the operation.
    pub(super) fn log_all(&self, at: u64, work: &Work, what: &What) {
        work.parts().iter().for_each(|(op, _)| self.log.append(at, op, what.clone()));
    }

    pub(super) fn asks(&self, work: &Work) {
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
    pub(super) async fn read(&self, work: &Work) -> Result<(), Failure> {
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

/// Formats the fencing token of `path` with its ensemble id, because tokens of different ensembles
/// are not comparable.
pub(super) fn token(guard: &Guard, path: &str) -> String {
    let found = guard.tokens().find(|(locked, _)| locked.as_str() == path);
    found.map_or_else(String::new, |(_, token)| format!("{}/{token}", token.ensemble()))
}

pub(super) async fn counter(database: impl sqlx::PgExecutor<'_>, path: &str) -> sqlx::Result<i64> {
    sqlx::query_scalar("SELECT value FROM counter WHERE path = $1").bind(path).fetch_one(database).await
}
