use zklock_testkit::Folder;

use crate::support::Outcome;

#[path = "transaction.rs"]
mod transaction;

type Database = sqlx::Sqlite;

/// Returns the URL of a new database, and a value that must be kept alive while the database is in
/// use.
#[allow(clippy::unused_async, reason = "as on the other databases")]
async fn create() -> Outcome<(String, impl Sized)> {
    let folder = Folder::create("testing")?;
    Ok((format!("sqlite:{}?mode=rwc", folder.path().join("shop.db").display()), folder))
}
