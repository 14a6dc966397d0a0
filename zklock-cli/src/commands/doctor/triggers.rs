//! Finds the PostgreSQL triggers that may behave differently inside a `transactional` body.

use zklock::sqlx::{Connection, PgConnection};

use super::{
    report::{Level, Report},
    sql::{self, Check},
};
use crate::store::{Database, Dialect};

/// The extension `temporal_tables` is written in C, so the query recognizes it by its library.
const READS_XMIN: Check = Check {
    level: Level::Note,
    name: "triggers",
    query: "SELECT format('the trigger %I on %s reads xmin', tgname, tgrelid::regclass) \
            FROM pg_trigger JOIN pg_proc p ON p.oid = tgfoid \
            WHERE tgenabled <> 'D' AND (prosrc ~* '[[:<:]]xmin[[:>:]]' OR probin LIKE '%temporal_tables%') \
            ORDER BY 1 LIMIT 10",
    advice: "A `transactional` body runs in a subtransaction, so the `xmin` of its rows differs from the id of the \
             current transaction. A trigger that compares the two can store a version of a row that was never \
             committed. Store `pg_current_xact_id()` in a column, and compare that instead.",
};

pub(super) async fn check(report: &mut Report, database: &Database) {
    if database.dialect != Dialect::Postgres {
        return;
    }

    match PgConnection::connect(&database.url).await {
        Ok(mut connection) => {
            sql::run(report, &mut connection, &[READS_XMIN]).await;
            let _ = connection.close().await;
        }
        Err(error) => report.skipped(READS_XMIN.name, database.explain(error)),
    }
}
