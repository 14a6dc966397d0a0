//! Borrows the application's connections for maintenance: for sweeps, which delete old fence rows and
//! expired `once` records, and for moving fence rows to another lock store.

use std::{io, time::Duration};

use sqlx::{Pool, pool::PoolConnection};

use crate::{boxed::outlined, transaction::driver::Database};

/// How long one batch of a sweep may take before its connection counts as broken.
const TIME_LIMIT: Duration = Duration::from_secs(20);

/// A pool connection for work that may leave an open transaction or changed settings behind. It is
/// closed on drop, unless it is known to be clean.
pub(crate) struct Borrowed<DB: Database> {
    pub(crate) connection: PoolConnection<DB>,
    is_clean: bool,
}

impl<DB: Database> Borrowed<DB> {
    /// Borrows a connection for work that waits for locked rows as long as the connection allows.
    pub(crate) async fn of(pool: &Pool<DB>) -> sqlx::Result<Self> {
        Self::prepared(pool, false).await
    }

    async fn prepared(pool: &Pool<DB>, is_sweep: bool) -> sqlx::Result<Self> {
        let mut borrowed = Self { connection: outlined(pool.acquire()).await?, is_clean: false };
        within_time_limit(DB::save_settings(&mut borrowed.connection, is_sweep)).await?;
        Ok(borrowed)
    }

    /// Borrows a connection for one batch of a sweep. On SQLite, that work never leaves a transaction open,
    /// so the connection always stays open. Closing the last one would destroy an in-memory database.
    pub(crate) async fn for_a_batch(pool: &Pool<DB>) -> sqlx::Result<Self> {
        let mut borrowed = Self::prepared(pool, true).await?;
        borrowed.is_clean = DB::IN_PROCESS;
        Ok(borrowed)
    }

    /// Restores the connection and returns it to its pool, if the server has answered the work that led
    /// to `result`. That work must leave no transaction open, except on MySQL.
    pub(crate) async fn give_back<T>(mut self, result: sqlx::Result<T>) -> sqlx::Result<T> {
        if matches!(result, Ok(_) | Err(sqlx::Error::Database(_))) {
            self.is_clean = within_time_limit(DB::restore_settings(&mut self.connection)).await.is_ok();
        }
        result
    }
}

impl<DB: Database> Drop for Borrowed<DB> {
    fn drop(&mut self) {
        if !self.is_clean {
            self.connection.close_on_drop();
        }
    }
}

/// Fails if the server does not answer `batch` in time.
pub(crate) async fn within_time_limit<T>(batch: impl Future<Output = sqlx::Result<T>>) -> sqlx::Result<T> {
    let timed_out = || io::Error::new(io::ErrorKind::TimedOut, "the database did not respond in time").into();
    tokio::time::timeout(TIME_LIMIT, batch).await.unwrap_or_else(|_| Err(timed_out()))
}
