//! Runs transactions on the dedicated connection to MySQL or MariaDB.

use sqlx::{
    AssertSqlSafe, MySqlConnection, Row,
    mysql::{MySqlDatabaseError, MySqlRow},
    raw_sql,
};
use uuid::Uuid;

use super::{MySql, TABLES, statements, uuid};
use crate::{
    error::{Cause, Error},
    store::queue::server::Server,
    token::Ensemble,
};

/// Appends COMMIT to `text` and sends the whole transaction as one message. Named locks belong to
/// the connection, so the message releases them after the transaction has ended.
pub(super) async fn run(connection: &mut MySqlConnection, text: String) -> sqlx::Result<Vec<MySqlRow>> {
    let ran =
        raw_sql(AssertSqlSafe(text + "COMMIT; DO RELEASE_ALL_LOCKS()")).fetch_all(&mut *connection).await;
    if let Err(sqlx::Error::Database(_)) = &ran {
        // After an error the server skips the rest of the message, so the transaction is still open
        // and the named locks are still held.
        raw_sql("ROLLBACK; DO RELEASE_ALL_LOCKS()").execute(connection).await?;
    }
    ran
}

/// Returns the ensemble that issues the tokens. Starts a new run if the server has restarted or
/// failed over since the last run began.
pub(super) async fn begin_run(connection: &mut MySqlConnection) -> sqlx::Result<Ensemble> {
    let mut tries = 0;
    let rows = loop {
        let mut text = statements::begin();
        statements::begin_run(&mut text, Uuid::new_v4());
        match run(connection, text).await {
            // Processes that start the very first run at the same time can deadlock, so retry.
            Err(error) if error_number(&error) == Some(1213) && tries < 20 => tries += 1,
            rows => break rows?,
        }
    };
    rows.last().ok_or(sqlx::Error::RowNotFound).and_then(uuid).map(Ensemble::new)
}

/// Returns the entries that can be deleted without waiting. The remaining entries are already gone,
/// or another transaction has locked their rows.
pub(super) async fn unlocked(
    connection: &mut MySqlConnection,
    session: Uuid,
    entries: &[i64],
) -> sqlx::Result<Vec<i64>> {
    let mut text = statements::begin();
    statements::unlocked(&mut text, session, entries);
    run(connection, text).await?.iter().map(|row| row.try_get(1)).collect()
}

impl MySql {
    pub(super) async fn create_tables(&self, connection: &mut MySqlConnection) -> Result<(), Error> {
        let missing = |why: &str| Error::Config {
            reason: format!("the lock tables are missing{why}; create them once with:\n{TABLES}"),
        };
        if !self.migrate {
            return Err(missing(""));
        }
        // Override the access mode, because the server's default may be read-only.
        let text = format!("{}; SET SESSION TRANSACTION READ WRITE; {TABLES}", statements::SETTINGS);
        match raw_sql(AssertSqlSafe(text)).execute(connection).await {
            Ok(_) => Ok(()),
            Err(error) if Self::is_refusal(&error) => {
                Err(missing(&format!(" and this user may not create them ({error})")))
            }
            Err(error) => Err(Error::Backend { path: None, source: Cause::new(error) }),
        }
    }
}

/// Returns whether a statement failed because another transaction holds a row lock.
pub(super) fn is_locked(error: &sqlx::Error) -> bool {
    matches!(error_number(error), Some(1205 | 3572))
}

/// Returns the server's error number. The SQLSTATE is of no use here, because many different errors
/// share one.
pub(super) fn error_number(error: &sqlx::Error) -> Option<u16> {
    error.as_database_error()?.try_downcast_ref::<MySqlDatabaseError>().map(MySqlDatabaseError::number)
}
