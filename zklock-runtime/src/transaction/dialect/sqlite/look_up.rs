//! The SQLite statement that reads a `once` record without the lock.

use sqlx::{Sqlite, SqliteConnection, query_scalar};

use crate::transaction::once::{CommittedRecords, Once, Record, Records};

impl CommittedRecords for Sqlite {
    async fn read_committed(
        connection: &mut SqliteConnection,
        table: &str,
        once: &Once,
    ) -> sqlx::Result<Option<Record>> {
        // Give up if `read_uncommitted` is on. With a shared cache, the query could then return a
        // record that may still be rolled back.
        if query_scalar::<_, bool>("PRAGMA read_uncommitted").fetch_one(&mut *connection).await? {
            return Ok(None);
        }
        Self::read_record(connection, table, once).await
    }
}
