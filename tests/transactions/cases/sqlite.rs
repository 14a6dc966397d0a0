use zklock::sqlx;

use crate::support::Outcome;

#[path = "cases/forms.rs"]
mod forms;
#[path = "cases/site.rs"]
mod site;
#[path = "cases/waiting.rs"]
mod waiting;

type Database = sqlx::Sqlite;
type Connection = sqlx::SqliteConnection;

/// Reads the setting that limits the wait for a row.
const WAIT_LIMIT: &str = "PRAGMA busy_timeout";

/// Returns the URL of an empty database.
fn create(folder: &std::path::Path) -> impl Future<Output = Outcome<String>> {
    std::future::ready(Ok(format!("sqlite:{}?mode=rwc", folder.join("routes.db").display())))
}
