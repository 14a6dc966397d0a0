//! Runs checks that are written as SQL queries.

use std::time::Duration;

use zklock::{
    Cause,
    sqlx::{self, AssertSqlSafe, MySqlConnection, PgConnection, Row, SqliteConnection, raw_sql},
};

use super::report::{Level, Report, Session};

/// A check that reports one finding for each row of its query. The first column is the message.
/// A second column, if there is one, is SQL that follows the advice.
pub(super) struct Check {
    pub(super) level: Level,
    pub(super) name: &'static str,
    pub(super) query: &'static str,
    pub(super) advice: &'static str,
}

/// The advice for queue entries whose session no longer exists.
pub(super) const BREAK_IT: &str = "Run `zklock break PATH`. Check that the lock tables were created with the SQL from \
                                   `zklock schema`, and that they were restored completely.";

/// The advice for a database that lacks some of zklock's tables.
pub(super) const CREATE_THEM: &str = "Check that the address names the service's database, schema and role. If it does, start \
                                      the service, or run the SQL from `zklock schema`.";

pub(super) const GRANT_THEM: &str = "Without DELETE, a service can take locks but never release them. If the service \
                                     uses this address, run this as an administrator:";

/// The advice for an operator's login, which may have no rights on purpose.
pub(super) const CHECK_THE_SERVICE: &str = "Run `zklock doctor` with the service's address to check the service's rights. \
                                            To allow locks with this address, run this as an administrator:";

/// A connection that returns every value as text.
pub(super) trait Query {
    /// Sends `query` without preparing it, so that it also works through a pooler.
    async fn rows(&mut self, query: &str) -> sqlx::Result<Vec<Vec<String>>>;

    /// Returns the first column of the first row, or an empty text if there is no row.
    async fn value(&mut self, query: &str) -> sqlx::Result<String> {
        Ok(self.rows(query).await?.into_iter().flatten().next().unwrap_or_default())
    }
}

macro_rules! impl_query {
    ($($connection:ty: $prefix:expr),*) => {$(
        impl Query for $connection {
            async fn rows(&mut self, query: &str) -> sqlx::Result<Vec<Vec<String>>> {
                let rows = raw_sql(AssertSqlSafe([$prefix, query].concat())).fetch_all(self).await?;
                let mut texts = Vec::new();
                for row in rows {
                    let text = |index| row.try_get_unchecked::<Option<String>, _>(index).map(Option::unwrap_or_default);
                    texts.push((0..row.len()).map(text).collect::<Result<_, _>>()?);
                }
                Ok(texts)
            }
        }
    )*};
}

/// Lifts the default time limits of PostgreSQL for one message. Behind a pooler, a setting of the session would
/// reach other clients.
const NO_LIMITS: &str = "SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = 0; ";

impl_query!(PgConnection: NO_LIMITS, MySqlConnection: "", SqliteConnection: "");

/// How long a locked table or a waiting commit must last to be reported. Both are normal for a moment.
pub(super) const LASTING: Duration = Duration::from_secs(2);

/// A connection that can observe a state of its server twice.
pub(super) trait Sample: Query {
    /// The SQL function that sleeps. The server could close a connection that was idle instead.
    const SLEEP: &str;

    /// Waits for [`LASTING`].
    async fn pause(&mut self) -> sqlx::Result<()> {
        self.rows(&format!("SELECT {}({})", Self::SLEEP, LASTING.as_secs())).await.map(drop)
    }

    /// Returns the rows that `query` selects both now and after [`LASTING`].
    async fn lasting_rows(&mut self, query: &str) -> sqlx::Result<Vec<Vec<String>>> {
        let mut rows = self.rows(query).await?;
        if !rows.is_empty() {
            self.pause().await?;
            let later = self.rows(query).await?;
            rows.retain(|row| later.contains(row));
        }
        Ok(rows)
    }
}

impl Sample for PgConnection {
    const SLEEP: &str = "pg_sleep";
}

impl Sample for MySqlConnection {
    const SLEEP: &str = "SLEEP";
}

pub(super) async fn run(report: &mut Report, connection: &mut impl Query, checks: &[Check]) {
    for Check { level, name, query, advice } in checks {
        match connection.rows(query).await {
            Ok(rows) => {
                for (message, sql) in rows.iter().filter_map(|row| row.split_first()) {
                    report.add(*level, name, message, format!("{advice}\n{}", sql.concat()).trim_end());
                }
            }
            Err(error) if is_missing_table(&error) => {}
            Err(error) => report.skipped(name, Cause::new(error)),
        }
    }
}

/// Watches the heartbeats in `zklock_session`. `id` is an expression for a session's id as text.
pub(super) async fn watch_sessions(report: &mut Report, connection: &mut impl Query, id: &str) {
    let query = format!("SELECT {id}, identity, beat, lease FROM zklock_session");
    let session = |row: Vec<String>| {
        let [id, identity, heartbeat, timeout] = row.try_into().ok()?;
        Some(Session { id, identity, heartbeat, timeout: Duration::from_millis(timeout.parse().ok()?) })
    };
    let read = async || match connection.rows(&query).await {
        Err(error) if is_missing_table(&error) => Ok(Vec::new()),
        rows => rows.map(|rows| rows.into_iter().filter_map(session).collect()).map_err(Cause::new),
    };
    report.watch_sessions(read).await;
}

/// Returns whether a query failed because a table does not exist. The check `tables` reports missing
/// lock tables, and a service without transactions has no fence table.
pub(super) fn is_missing_table(error: &sqlx::Error) -> bool {
    error.as_database_error().is_some_and(|error| {
        matches!(error.code().as_deref(), Some("42P01" | "42S02"))
            || error.message().starts_with("no such table")
    })
}
