//! The SQLite statements that maintain the fence table.

use sqlx::{AssertSqlSafe, Sqlite, SqliteConnection, query, query_as, raw_sql};

use super::Identity;
use crate::transaction::{
    driver::fence_table::{FenceTable, Old},
    fence::next_page,
    fence_row::{FLOOR, Row, Stored},
};

impl FenceTable for Sqlite {
    async fn create_floor(
        connection: &mut SqliteConnection,
        _: &str,
        floor: &str,
        ensemble: &[u8],
    ) -> sqlx::Result<bool> {
        query(
            "INSERT INTO zklock_fence (path, ensemble, token, attempt, writer) VALUES ($1, $2, x'', x'', x'') \
             ON CONFLICT (path) DO NOTHING",
        )
        .bind(floor)
        .bind(ensemble)
        .execute(connection)
        .await
        .map(|done| done.rows_affected() == 1)
    }

    async fn read_row(connection: &mut SqliteConnection, _: &str, key: &str) -> sqlx::Result<Option<Stored>> {
        query("SELECT ensemble, token, attempt, writer FROM zklock_fence WHERE path = $1")
            .bind(key)
            .fetch_optional(connection)
            .await?
            .as_ref()
            .map(Stored::read)
            .transpose()
    }

    async fn create_rows(connection: &mut SqliteConnection, rows: &[&Row], _: bool) -> sqlx::Result<bool> {
        let Some(Row { floor, ensemble, .. }) = rows.first() else { return Ok(false) };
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
        .map(|done| done.rows_affected() > 0)
    }

    /// Runs one statement per row, which is cheap because SQLite has no network.
    async fn advance_rows(
        connection: &mut SqliteConnection,
        _: Option<&Identity>,
        rows: &[&Row],
    ) -> sqlx::Result<Vec<bool>> {
        let mut advanced = Vec::with_capacity(rows.len());
        for row in rows {
            advanced.push(super::advance(connection, row).await?);
        }
        Ok(advanced)
    }

    async fn old_rows(
        connection: &mut SqliteConnection,
        old: &Old<'_>,
        after: &str,
    ) -> sqlx::Result<Vec<(String, Option<Vec<u8>>)>> {
        query_as(AssertSqlSafe(next_page("zklock_fence", "$3", &is_old(old), "token")))
            .bind(&old.floor)
            .bind(&old.ensemble[..])
            .bind(after)
            .fetch_all(connection)
            .await
    }

    async fn delete_rows(
        connection: &mut SqliteConnection,
        old: &Old<'_>,
        keys: &[String],
        highest: &[u8],
    ) -> sqlx::Result<u64> {
        // The two statements commit separately, so an error leaves no transaction open. They need
        // not be atomic, because the first one raises the minimum token for new rows before the
        // second one deletes anything.
        let text = format!(
            "UPDATE zklock_fence SET token = max(token, $3) WHERE path = $1; DELETE FROM zklock_fence \
             WHERE {} AND token <= $3 AND path IN (SELECT value FROM json_each($4)) RETURNING 1",
            is_old(old)
        );
        let delete = query(AssertSqlSafe(text)).bind(&old.floor).bind(&old.ensemble[..]).bind(highest);
        let keys = serde_json::Value::from(keys).to_string();
        Ok(delete.bind(keys).fetch_all(connection).await?.len() as u64)
    }

    async fn update_fence(
        connection: &mut SqliteConnection,
        update: &'static str,
        [a, b, c]: [&[u8]; 3],
    ) -> sqlx::Result<()> {
        query(update).bind(a).bind(b).bind(c).execute(connection).await.map(drop)
    }

    async fn adopt(
        connection: &mut SqliteConnection,
        floor: &str,
        ensemble: &[u8],
        key: Option<&str>,
    ) -> sqlx::Result<u64> {
        raw_sql("BEGIN IMMEDIATE").execute(&mut *connection).await?;

        let length = i64::try_from(FLOOR.len()).unwrap_or(0);
        query(
            "INSERT INTO zklock_fence (path, ensemble, token, attempt, writer) \
             SELECT $3 || lower(hex(ensemble)), ensemble, max(token), x'', x'' FROM zklock_fence \
             WHERE ensemble <> $1 AND substr(path, 1, $2) <> $3 AND ($4 IS NULL OR path = $4) GROUP BY ensemble \
             ON CONFLICT (path) DO UPDATE SET token = max(token, excluded.token)",
        )
        .bind(ensemble)
        .bind(length)
        .bind(FLOOR)
        .bind(key)
        .execute(&mut *connection)
        .await?;

        let adopted = query(
            "UPDATE zklock_fence SET ensemble = $2, token = (SELECT token FROM zklock_fence WHERE path = $1), \
             attempt = x'', writer = x'' \
             WHERE ensemble <> $2 AND substr(path, 1, $3) <> $4 AND ($5 IS NULL OR path = $5)",
        )
        .bind(floor)
        .bind(ensemble)
        .bind(length)
        .bind(FLOOR)
        .bind(key)
        .execute(&mut *connection)
        .await?;

        raw_sql("COMMIT").execute(connection).await?;
        Ok(adopted.rows_affected())
    }
}

/// Returns the SQL condition for fence rows that are old enough to be deleted. `$1` is the key of
/// the floor row, which is always kept, and `$2` is the id of the lock store.
fn is_old(old: &Old<'_>) -> String {
    let now = "CAST((julianday('now') - 2440587.5) * 86400000 AS integer)";
    format!("path <> $1 AND ensemble = $2 AND updated_at <= {now} - {}", old.age.as_millis())
}
