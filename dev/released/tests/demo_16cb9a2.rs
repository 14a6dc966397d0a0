//! Runs the tests of the demo of 16cb9a2, which is built against today's code.

#[path = "../../../target/released/16cb9a2/examples/two_ports/tests/demo.rs"]
mod demo_16cb9a2;
#[path = "../../../target/released/16cb9a2/examples/two_ports/tests/two_processes.rs"]
mod two_processes_16cb9a2;

use std::path::Path;

use zklock::sqlx::{
    ConnectOptions, Connection,
    sqlite::{SqliteConnectOptions, SqliteJournalMode},
};

/// Creates an empty SQLite database with the write-ahead log enabled. `scripts/test-released` adds
/// a call of this function to one released test, and explains why.
async fn create_with_wal(file: &Path) {
    let options = SqliteConnectOptions::new().filename(file).create_if_missing(true);
    let connection = options.journal_mode(SqliteJournalMode::Wal).connect().await.expect("a database");
    connection.close().await.expect("the connection closes");
}
