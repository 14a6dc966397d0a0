//! What operators do with the fence rows of a database.

use std::time::Duration;

use sqlx::Pool;

use crate::{
    background::clock::Tick,
    error::{Cause, Error},
    handle::locks::Locks,
    path::LockPath,
    transaction::{self, Database},
};

/// How long the ensemble's id is waited for.
const WAIT: Duration = Duration::from_secs(10);

impl Locks {
    /// Deletes the fence rows of this ensemble that no transaction has raised for `older_than`, and returns how many.
    /// With locks in a database or in Redis a background sweep does so already, and on ZooKeeper where it can see all holders.
    ///
    /// It gives no stale token a way in: a floor is kept that later rows must exceed. The price is that a holder
    /// who was granted its lock before the clean-up and begins its first transaction after it may be refused with
    /// [`Error::Fenced`], so choose `older_than` longer than any hold.
    ///
    /// Needs the right to DELETE, beside those that transactions need; on MariaDB and MySQL a binary log, if there is one, by
    /// row (`binlog_format` `ROW` or `MIXED`, the defaults). `DB` is `sqlx::Postgres`, `sqlx::MySql` or `sqlx::Sqlite`.
    ///
    /// Errors: [`Error::FenceTable`], [`Error::Unavailable`], [`Error::Refused`], [`Error::Config`], [`Error::Closed`]. Needs the
    /// feature `postgres`, `mysql` or `sqlite`. Not cancel-safe: a dropped call may or may not have
    /// deleted; it can be repeated.
    pub async fn clean_fence<DB: Database>(
        &self,
        pool: &Pool<DB>,
        older_than: Duration,
    ) -> Result<u64, Error> {
        let ensemble = self.store().ensemble(Tick::now() + WAIT).await?;
        transaction::clean_up(pool, ensemble, older_than).await.map_err(failed)
    }

    /// Gives fence rows that were written under other ensembles to this one, all of them or that of one path, and
    /// returns how many: afterwards transactions on these paths no longer fail with [`Error::ForeignFence`].
    ///
    /// For an operator who knows that nobody is served by those other ensembles any more: after the lock servers'
    /// data was wiped, or the locks moved to another ensemble, or from `memory:` to one. A process that still holds a lock
    /// there can no longer commit.
    ///
    /// After all rows were adopted, the other ensembles stay refused on every path, also on new ones and whatever their chroot,
    /// until one of them adopts in its turn. `docs/moving.md` in the repository has the steps of a move.
    ///
    /// It belongs in a program that is run once. A service that adopts at every start takes the rows away from those that
    /// still use the other ensemble, and so turns off what the refusal is for.
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # async fn adopt<DB: zklock::Database>(pool: sqlx::Pool<DB>) -> Result<(), zklock::Error> {
    /// use zklock::Locks;
    ///
    /// let locks = Locks::connect("zk://10.0.0.1,10.0.0.2,10.0.0.3/shop").await?; // as the service does
    /// let rows = locks.adopt_fence(&pool, None).await?;
    /// println!("{rows} rows adopted");
    /// locks.close().await;
    /// # Ok(()) }
    /// ```
    ///
    /// Errors: [`Error::FenceTable`], [`Error::Unavailable`], [`Error::Refused`], [`Error::Config`], [`Error::Closed`]. Needs the
    /// feature `postgres`, `mysql` or `sqlite`. Not cancel-safe: a call that is dropped, or fails, may have adopted all rows or
    /// none, on MariaDB and MySQL also some; it can be repeated.
    pub async fn adopt_fence<DB: Database>(
        &self,
        pool: &Pool<DB>,
        path: Option<&LockPath>,
    ) -> Result<u64, Error> {
        let ensemble = self.store().ensemble(Tick::now() + WAIT).await?;
        let key = path.map(|path| self.store().fence_key(path));
        transaction::adopt(pool, ensemble, key.as_deref()).await.map_err(failed)
    }
}

fn failed(error: sqlx::Error) -> Error {
    Error::FenceTable { source: Cause::new(error) }
}
