use zklock_testkit::Folder;

use crate::support::Outcome;

#[path = "transaction.rs"]
mod transaction;

type Database = sqlx::Sqlite;

/// The address of a new database, and what must be kept while it is used.
#[allow(clippy::unused_async, reason = "as on the other databases")]
async fn create() -> Outcome<(String, impl Sized)> {
    let folder = Folder::create("testing")?;
    Ok((format!("sqlite:{}?mode=rwc", folder.path().join("shop.db").display()), folder))
}
