//! Checks the privileges on the tables that transactions write: `zklock_fence` and `zklock_once`. On
//! PostgreSQL, this also shows who else can use any table of zklock, and whose backups those tables stop.

use zklock::sqlx::{self, Connection, PgConnection};

use super::{
    mysql,
    report::{Level, Report},
    sql::Query,
};
use crate::store::{Database, Dialect};

const CHECK: &str = "table-rights";
const ACCESS_CHECK: &str = "table-access";
const BACKUP_CHECK: &str = "backup";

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
    report_other_roles(report, &mut connection).await?;
    report_blocked_backups(report, &mut connection).await?;
    connection.close().await
}

/// Names the roles other than the owner that can use zklock's tables, which default privileges may have granted.
async fn report_other_roles(report: &mut Report, connection: &mut PgConnection) -> sqlx::Result<()> {
    let query = "SELECT coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') AS role, string_agg(name, ', ' ORDER BY name) \
                 FROM (SELECT DISTINCT grantee, format('%s.%I', relnamespace::regnamespace, relname) AS name \
                 FROM pg_class, aclexplode(relacl) \
                 WHERE relname ~ '^zklock_' AND pg_table_is_visible(oid) AND grantee <> relowner) granted \
                 GROUP BY grantee ORDER BY role";

    let mut roles = Vec::new();
    for row in connection.rows(query).await? {
        let [role, tables] = &row[..] else { continue };
        if role == "PUBLIC" {
            let advice = format!(
                "Any login may be able to read stored results or delete locks. Grant the tables to the roles of your \
                 services, and then run this as their owner:\nREVOKE ALL ON {tables} FROM PUBLIC;"
            );
            report.add(Level::Warning, ACCESS_CHECK, format_args!("every role can use {tables}"), &advice);
        } else {
            roles.push(role.clone());
        }
    }

    if !roles.is_empty() {
        let message =
            format!("besides their owner, these roles can use zklock's tables: {}", roles.join(", "));
        let advice = "Only services and operators need that access. Revoke it from the role of a public API.";
        report.add(Level::Note, ACCESS_CHECK, message, advice);
    }
    Ok(())
}

/// Names each role that can read all tables except zklock's, because its `pg_dump` fails and saves nothing.
async fn report_blocked_backups(report: &mut Report, connection: &mut PgConnection) -> sqlx::Result<()> {
    for row in connection.rows(include_str!("blocked_backups.sql")).await? {
        let [role, objects, access] = &row[..] else { continue };

        // A login that also writes is more likely to belong to a service than to a backup. A role without a login
        // may serve `pg_dump --role`, but the anonymous role of a public API looks the same.
        let level = if access == "read" { Level::Warning } else { Level::Note };
        let message = format!("the role {role} can read every table except {objects}, so its pg_dump fails");
        let condition = if access == "no login" { " with `--role`, and serves no public API" } else { "" };
        let advice = format!(
            "If this role makes backups{condition}, run this as the tables' owner:\nGRANT SELECT ON {objects} TO {role};"
        );
        report.add(level, BACKUP_CHECK, message, &advice);
    }
    Ok(())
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
