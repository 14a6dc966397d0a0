//! Checks the privileges on the tables that transactions write: `zklock_fence` and `zklock_once`.

use zklock::sqlx::{self, Connection, PgConnection};

use super::{
    mysql,
    report::{Level, Report},
    sql::Query,
};
use crate::store::{Database, Dialect};

const CHECK: &str = "table-rights";

/// Each table, with the option of the attribute that needs it.
const TABLES: [(&str, &str); 2] = [("zklock_fence", "transactional"), ("zklock_once", "once")];

pub(super) async fn check(report: &mut Report, database: &Database) {
    let checked = match database.dialect {
        Dialect::Postgres => check_postgres(report, &database.url).await,
        Dialect::Mysql => check_mysql(report, &database.url).await,
        Dialect::Sqlite => Ok(()),
    };
    if let Err(error) = checked {
        report.skipped(CHECK, database.explain(error));
    }
}

async fn check_postgres(report: &mut Report, url: &str) -> sqlx::Result<()> {
    let mut connection = PgConnection::connect(url).await?;
    for (table, option) in TABLES {
        let query = format!(
            "SELECT string_agg(wanted, ', '), format('GRANT %s ON %s.{table} TO %I;', \
             string_agg(wanted, ', '), relnamespace::regnamespace, current_user) \
             FROM pg_class c, unnest('{{SELECT,INSERT,UPDATE,DELETE}}'::text[]) wanted \
             WHERE c.oid = to_regclass('{table}') AND NOT has_table_privilege(c.oid, wanted) GROUP BY relnamespace"
        );
        if let [rights, grant] = &connection.rows(&query).await?.concat()[..] {
            report_lack(report, table, option, rights, grant);
        }
    }
    connection.close().await
}

async fn check_mysql(report: &mut Report, url: &str) -> sqlx::Result<()> {
    let mut connection = mysql::connect(url).await?;
    let login = mysql::Login::read(&mut connection).await.ok_or(sqlx::Error::RowNotFound)?;
    for (table, option) in TABLES {
        let access = mysql::Access::test(&mut connection, table, "path").await;
        if access.is_missing || access.lacking.is_empty() {
            continue;
        }
        let mut grant = login.grant(table, &access.lacking);
        if access.lacking.len() == 4 {
            // The server does not tell a user without any privilege on a table whether it exists.
            grant.insert_str(0, "/* If the table exists: */ ");
        }
        report_lack(report, table, option, &access.lacking.join(", "), &grant);
    }
    connection.close().await
}

/// A login that cannot write to the table at all gets only a note. It may belong to an operator, or to a
/// service that does not use `option`.
fn report_lack(report: &mut Report, table: &str, option: &str, rights: &str, grant: &str) {
    let (level, effect) = if rights == "DELETE" {
        (Level::Note, "Old rows are never deleted".to_owned())
    } else {
        let level = if rights.contains("INSERT, UPDATE, DELETE") { Level::Note } else { Level::Warning };
        (level, format!("Calls with `{option}` fail"))
    };
    let advice =
        format!("{effect}. If the service uses this address, run this as an administrator:\n{grant}");
    report.add(level, CHECK, format_args!("this login lacks {rights} on {table}"), &advice);
}
