use zklock::sqlx;

use crate::support::Outcome;

#[path = "cases/forms.rs"]
mod forms;
#[path = "cases/site.rs"]
mod site;

type Database = sqlx::Sqlite;
type Connection = sqlx::SqliteConnection;

/// Returns the URL of an empty database.
fn create(folder: &std::path::Path) -> impl Future<Output = Outcome<String>> {
    std::future::ready(Ok(format!("sqlite:{}?mode=rwc", folder.join("routes.db").display())))
}
