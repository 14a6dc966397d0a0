use zklock::sqlx;

use crate::support::Outcome;

#[path = "cases/choice.rs"]
mod choice;
#[path = "cases/forms.rs"]
mod forms;
#[path = "cases/site.rs"]
mod site;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;

/// Returns the URL of an empty database.
async fn create(_folder: &std::path::Path) -> Outcome<String> {
    Ok(zklock_testkit::Postgres::shared().await?.create_database("routes").await?)
}
