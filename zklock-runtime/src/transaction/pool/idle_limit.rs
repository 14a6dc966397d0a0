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

/// How the server's limit compares with the time for which a transaction may need to idle.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum IdleTime {
    /// The server lets the transaction idle for that long.
    Enough,
    /// The server could end the transaction while the body still runs.
    TooShort,
    /// The limit has not been read within the last [`LIFETIME`].
    Unknown,
}

impl KnownLimit {
    /// Compares the known limit with `needed`, without asking the server.
    pub(crate) fn compare(&self, needed: Option<Duration>) -> IdleTime {
        let recent = self.0.lock().filter(|(_, read)| read.elapsed() < LIFETIME);
        let Some((limit, _)) = recent else { return IdleTime::Unknown };
        if limit >= needed.unwrap_or(UNLIMITED) { IdleTime::Enough } else { IdleTime::TooShort }
    }

    /// Returns whether the server lets a transaction idle for `needed`, and asks the server if necessary.
    pub(crate) async fn check<DB: IdleLimit>(
        &self,
        connection: &mut DB::Connection,
        needed: Option<Duration>,
    ) -> sqlx::Result<bool> {
        if self.compare(needed) == IdleTime::Unknown {
            let limit = DB::idle_limit(connection).await?;
            *self.0.lock() = Some((limit, Tick::now()));
        }
        Ok(self.compare(needed) == IdleTime::Enough)
    }
}
