//! Lists the PostgreSQL schemas that store `once` keys, if the search path does not lead to all of them.

use zklock::sqlx::{self, Connection, PgConnection};

use super::{
    report::{Level, Report},
    sql::Query,
};
use crate::store::{Database, Dialect};

const CHECK: &str = "once-records";

/// How many tables one transaction reads. The server has room for only a few thousand table locks.
const TABLES_PER_QUERY: usize = 100;

/// Selects the schema of each `zklock_once` as an identifier and as a literal, whether this role may read the
/// table, and whether the search path leads to it.
const TABLES: &str = "SELECT quote_ident(nspname), quote_literal(nspname), \
    has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT'), pg_table_is_visible(c.oid) \
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
    WHERE relname = 'zklock_once' AND relkind IN ('r', 'p') AND relpersistence <> 't' ORDER BY nspname";

const ADVICE: &str = "A key can run once in each of these tables. That is safe only if every request with that key \
    uses the same table on every instance. If one pool serves several schemas, follow \"Merging the tables of \
    tenants\" in the manual.";

pub(super) async fn check(report: &mut Report, database: &Database) {
    if database.dialect == Dialect::Postgres
        && let Err(error) = list_schemas(report, &database.url).await
    {
        report.skipped(CHECK, database.explain(error));
    }
}

async fn list_schemas(report: &mut Report, url: &str) -> sqlx::Result<()> {
    let mut connection = PgConnection::connect(url).await?;
    let tables: Vec<[String; 4]> =
        connection.rows(TABLES).await?.into_iter().filter_map(|row| row.try_into().ok()).collect();
    if tables.iter().all(|[.., is_on_path]| is_on_path == "t") {
        return connection.close().await;
    }

    let (readable, hidden): (Vec<_>, Vec<_>) = tables.iter().partition(|[_, _, may_read, _]| may_read == "t");
    let mut with_records = Vec::new();
    for chunk in readable.chunks(TABLES_PER_QUERY) {
        let selects: Vec<_> = chunk
            .iter()
            .map(|[schema, name, ..]| {
                format!("SELECT {name} WHERE EXISTS (SELECT FROM {schema}.zklock_once)")
            })
            .collect();
        let query = format!("SET LOCAL lock_timeout = '2s'; {}", selects.join(" UNION ALL "));
        with_records.extend(connection.rows(&query).await?.concat());
    }

    if !with_records.is_empty() {
        let message = format!("schemas whose zklock_once has records: {}", with_records.join(", "));
        report.add(Level::Note, CHECK, message, ADVICE);
    }
    if !hidden.is_empty() {
        let schemas: Vec<_> = hidden.iter().map(|[schema, ..]| schema.as_str()).collect();
        report.skipped(CHECK, format_args!("this role may not read zklock_once in {}", schemas.join(", ")));
    }
    connection.close().await
}
