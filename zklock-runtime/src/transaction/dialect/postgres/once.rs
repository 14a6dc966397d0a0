use sqlx::{AssertSqlSafe, PgConnection, Postgres, Row as _, query, raw_sql};

use super::{
    Mark,
    raise::{self, Query},
};
use crate::transaction::{
    database::{Driver, code},
    fence::Row,
    once::{BATCH, Claimed, Once, Record, Records},
    tables::ONCE_TABLE,
};

impl Records for Postgres {
    const ONCE_TABLE: &'static str = r#"CREATE TABLE IF NOT EXISTS zklock_once (
    template text COLLATE "C" NOT NULL,
    once_key text COLLATE "C" NOT NULL,
    function_name text NOT NULL,
    parameters text,
    path text NOT NULL,
    answer text,
    created_at timestamptz NOT NULL DEFAULT now(),
    expires_at timestamptz,
    PRIMARY KEY (template, once_key)
);
CREATE INDEX IF NOT EXISTS zklock_once_expires_at ON zklock_once (expires_at) WHERE expires_at IS NOT NULL"#;

    async fn claim(
        connection: &mut PgConnection,
        mark: Option<&Mark>,
        row: Option<&Row>,
        table: &str,
        once: &Once,
    ) -> sqlx::Result<Claimed> {
        // Travels with the fence row, or with the question where the transaction runs.
        let claim = match (mark, row) {
            (Some(_), Some(row)) => raise::bound(claim_after(&raise::text(mark, row), 8, table), mark, row),
            (Some(mark), None) => raise::with_limits(claim_after(&raise::identify(mark), 2, table), mark),
            (None, row) => {
                if let Some(row) = row
                    && !Self::raise(&mut *connection, None, row).await?
                {
                    return Ok(Claimed::Refused);
                }
                query(AssertSqlSafe(format!("WITH claimed AS ({}) SELECT {IS_FIRST}", insert(table, 0, ""))))
            }
        };
        let Some(claimed) = bind(claim, once).fetch_optional(&mut *connection).await? else {
            return Ok(Claimed::Refused);
        };
        match (mark, row) {
            (Some(mark), Some(_)) => raise::note(connection, mark, &claimed).await?,
            (Some(mark), None) => raise::note_identity(connection, mark, &claimed).await?,
            (None, _) => {}
        }
        Ok(if claimed.try_get("is_first")? { Claimed::First } else { Claimed::Repeat })
    }

    async fn recall(connection: &mut PgConnection, table: &str, once: &Once) -> sqlx::Result<Option<Record>> {
        let row = query(AssertSqlSafe(format!(
            "SELECT function_name, parameters, path, answer, coalesce(expires_at <= now(), false) FROM {table} \
             WHERE template = $1 AND once_key = $2",
        )))
        .bind(&once.template)
        .bind(&once.key)
        .fetch_optional(connection)
        .await?;
        row.as_ref().map(Record::read).transpose()
    }

    async fn note(connection: &mut PgConnection, table: &str, once: &Once, answer: &str) -> sqlx::Result<()> {
        let text = format!(
            "UPDATE {table} SET answer = $3 WHERE template = $1 AND once_key = $2 AND answer IS NULL"
        );
        let noted = query(AssertSqlSafe(text))
            .bind(&once.template)
            .bind(&once.key)
            .bind(answer)
            .execute(connection)
            .await;
        match noted {
            Err(error) if code(&error).is_some_and(|code| code == "25P02") => Ok(()),
            noted => noted.map(drop),
        }
    }

    async fn expire(connection: &mut PgConnection, table: &str, once: &Once) -> sqlx::Result<()> {
        // A body may follow after all, so it gets the planner back: see `PLANNER`.
        let text = format!(
            "WITH gone AS (DELETE FROM {table} WHERE template = $1 AND once_key = $2 AND expires_at <= now()) \
             SELECT set_config('enable_seqscan', NULL, true)"
        );
        query(AssertSqlSafe(text)).bind(&once.template).bind(&once.key).execute(connection).await.map(drop)
    }

    async fn clean_up_records(connection: &mut PgConnection, table: &str) -> sqlx::Result<u64> {
        // Without parameters, as all that runs outside of a transaction.
        let text = format!(
            "DELETE FROM {table} o USING (SELECT template, once_key FROM {table} WHERE expires_at <= now() \
             ORDER BY expires_at LIMIT {BATCH} FOR UPDATE SKIP LOCKED) old \
             WHERE o.template = old.template AND o.once_key = old.once_key",
        );
        raw_sql(AssertSqlSafe(text)).execute(connection).await.map(|done| done.rows_affected())
    }

    async fn create_once_table(connection: &mut PgConnection, table: &str) -> sqlx::Result<()> {
        let text = Self::ONCE_TABLE.replace(&format!(" {ONCE_TABLE} ("), &format!(" {table} ("));
        raw_sql(AssertSqlSafe(text)).execute(connection).await.map(drop)
    }

    fn is_missing_once_table(error: &sqlx::Error) -> bool {
        Self::is_missing_table(error)
            && error.as_database_error().is_some_and(|error| error.message().contains("zklock_once"))
    }
}

/// Claims the key if the statement `first`, which has so many parameters, returns a row. Adds `is_first` to that row.
pub(super) fn claim_after(first: &str, parameters: usize, table: &str) -> String {
    let insert = insert(table, parameters, " FROM told");
    format!("WITH told AS ({first}), claimed AS ({insert}) SELECT told.*, {IS_FIRST}, {PLANNER} FROM told")
}

pub(super) fn bind(claim: Query, once: &Once) -> Query {
    claim
        .bind(&once.template)
        .bind(&once.key)
        .bind(&once.function)
        .bind(once.parameters.as_deref())
        .bind(once.path.as_str())
        .bind(once.keep.map(|keep| i64::try_from(keep.as_micros()).unwrap_or(i64::MAX)))
}

/// Inserts the record, with the parameters that come after `before`.
fn insert(table: &str, before: usize, from: &str) -> String {
    let [template, key, function, parameters, path, keep] = std::array::from_fn(|index| before + index + 1);
    format!(
        "INSERT INTO {table} (template, once_key, function_name, parameters, path, expires_at) \
         SELECT ${template}::text, ${key}::text, ${function}::text, ${parameters}::text, ${path}::text, \
         now() + ${keep}::int8 * interval '1 microsecond'{from} ON CONFLICT DO NOTHING RETURNING 1"
    )
}

const IS_FIRST: &str = "EXISTS (SELECT FROM claimed) AS is_first";

/// Who repeats a call goes on to read the record. At SERIALIZABLE, reading a small table as a whole would make that depend on
/// all who write to it; so the planner is told to go by the index. No body comes after a repeat.
const PLANNER: &str = "CASE WHEN NOT EXISTS (SELECT FROM claimed) THEN set_config('enable_seqscan', 'off', true) END AS planner";
