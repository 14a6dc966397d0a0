//! Learns how soon the server ends a transaction that is idle or long, as an operator may have configured.
//!
//! A transaction lock ends with its transaction, and the body does not notice that. If the server would
//! end the transaction before the call's `timeout`, two bodies could overlap (G1). Such a call uses the queue.

use std::time::Duration;

use sqlx::{Row as _, raw_sql};

use crate::{background::clock::Tick, sync::Mutex, transaction::driver::SqlFuture};

/// How long a limit is trusted before it is read again.
const LIFETIME: Duration = Duration::from_mins(1);

/// The default of MySQL's `wait_timeout`. A limit of this length counts as none for a lock without a `timeout`.
pub(crate) const UNLIMITED: Duration = Duration::from_hours(8);

/// A database whose server can end the transactions of a connection.
pub(crate) trait IdleLimit: sqlx::Database {
    /// Returns the shortest such limit of `connection`, or `Duration::MAX` if it has none.
    fn idle_limit(connection: &mut Self::Connection) -> impl SqlFuture<Duration>;
}

#[cfg(feature = "postgres")]
impl IdleLimit for sqlx::Postgres {
    async fn idle_limit(connection: &mut sqlx::PgConnection) -> sqlx::Result<Duration> {
        let text = "SELECT (1000 * date_part('epoch', least(\
                    nullif(current_setting('idle_in_transaction_session_timeout'), '0')::interval, \
                    nullif(current_setting('transaction_timeout', true), '0')::interval)))::int8";
        let rows = raw_sql(text).fetch_all(connection).await?;
        let millis: Option<i64> = rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get(0)?;
        Ok(millis.map_or(Duration::MAX, |millis| Duration::from_millis(millis.unsigned_abs())))
    }
}

#[cfg(feature = "mysql")]
impl IdleLimit for sqlx::MySql {
    async fn idle_limit(connection: &mut sqlx::MySqlConnection) -> sqlx::Result<Duration> {
        // The `/* zklock */` marker tells the check for stale reads that this SELECT does not come
        // from a body.
        let text = "SELECT /* zklock */ @@wait_timeout /*M!100300 , @@idle_transaction_timeout, \
                    @@idle_write_transaction_timeout */ LIMIT 1";
        let rows = raw_sql(text).fetch_all(connection).await?;
        let row = rows.first().ok_or(sqlx::Error::RowNotFound)?;
        let limits =
            (0..row.len()).map(|column| row.try_get_unchecked(column)).collect::<sqlx::Result<Vec<u64>>>()?;
        Ok(limits.into_iter().filter(|seconds| *seconds > 0).min().map_or(Duration::MAX, Duration::from_secs))
    }
}

/// The limit of a pool's connections, and the time at which it was read.
#[derive(Debug, Default)]
pub(crate) struct KnownLimit(Mutex<Option<(Duration, Tick)>>);

impl KnownLimit {
    /// Returns whether the server lets a transaction idle for `needed`, or `None` if that is not known.
    pub(crate) fn allows(&self, needed: Option<Duration>) -> Option<bool> {
        let (limit, _) = self.0.lock().filter(|(_, read)| read.elapsed() < LIFETIME)?;
        Some(limit >= needed.unwrap_or(UNLIMITED))
    }

    /// Does the same as [`allows`](Self::allows), and asks the server if necessary.
    pub(crate) async fn check<DB: IdleLimit>(
        &self,
        connection: &mut DB::Connection,
        needed: Option<Duration>,
    ) -> sqlx::Result<bool> {
        if self.allows(needed).is_none() {
            let limit = DB::idle_limit(connection).await?;
            *self.0.lock() = Some((limit, Tick::now()));
        }
        Ok(self.allows(needed) == Some(true))
    }
}
