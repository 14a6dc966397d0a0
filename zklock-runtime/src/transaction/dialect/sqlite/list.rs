//! The SQLite statements for the fence rows of a long list of paths.

use sqlx::{Sqlite, SqliteConnection, query};

use super::Identity;
use crate::transaction::{
    database::Driver,
    fence::{FenceLists, Row},
};

impl FenceLists for Sqlite {
    async fn create_rows(connection: &mut SqliteConnection, rows: &[&Row]) -> sqlx::Result<()> {
        let Some(Row { floor, ensemble, .. }) = rows.first() else { return Ok(()) };
        let keys: serde_json::Value = rows.iter().map(|row| row.key.as_str()).collect();
        query(
            "INSERT INTO zklock_fence (path, ensemble, token, attempt, writer) \
             SELECT wanted.value, $1, floor.token, x'', x'' FROM json_each($2) wanted, zklock_fence floor \
             WHERE floor.path = $3 ON CONFLICT (path) DO NOTHING",
        )
        .bind(&ensemble[..])
        .bind(keys.to_string())
        .bind(floor)
        .execute(connection)
        .await
        .map(drop)
    }

    /// Runs one statement per row, which is cheap because SQLite has no network.
    async fn advance_rows(
        connection: &mut SqliteConnection,
        identity: Option<&Identity>,
        rows: &[&Row],
    ) -> sqlx::Result<Vec<bool>> {
        let mut advanced = Vec::with_capacity(rows.len());
        for row in rows {
            advanced.push(Self::advance(connection, identity, row).await?);
        }
        Ok(advanced)
    }
}
