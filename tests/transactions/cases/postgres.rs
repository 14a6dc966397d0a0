use zklock::sqlx;

use crate::support::Outcome;

#[path = "cases/choice.rs"]
mod choice;
#[path = "cases/forms.rs"]
mod forms;
#[path = "cases/site.rs"]
mod site;
#[path = "cases/two_writers.rs"]
mod two_writers;
#[path = "cases/waiting.rs"]
mod waiting;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;

/// Reads the setting that limits the wait for a row.
const WAIT_LIMIT: &str = "SELECT setting::int8 FROM pg_settings WHERE name = 'lock_timeout'";

/// Returns the URL of an empty database.
async fn create(_folder: &std::path::Path) -> Outcome<String> {
    Ok(zklock_testkit::Postgres::shared().await?.create_database("routes").await?)
}
