//! The PostgreSQL statement that reads a `once` record without the lock.

use sqlx::{AssertSqlSafe, PgConnection, Postgres, raw_sql};

use super::fence::Text;
use crate::transaction::once::{CommittedRecords, Once, Record};

impl CommittedRecords for Postgres {
    async fn read_committed(
        connection: &mut PgConnection,
        table: &str,
        once: &Once,
    ) -> sqlx::Result<Option<Record>> {
        // Use no bound parameters, because this runs outside a transaction. A pooler could
        // otherwise send the prepare and the execute to different backends.
        let text = format!(
            "SELECT function_name, parameters, path, answer, coalesce(expires_at <= now(), false) FROM {table} \
             WHERE template = {} AND once_key = {}",
            Text(&once.template),
            Text(&once.key),
        );
        raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?.first().map(Record::read).transpose()
    }
}
