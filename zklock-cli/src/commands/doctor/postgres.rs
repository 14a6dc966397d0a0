//! The checks for PostgreSQL.

use std::collections::BTreeSet;

use zklock::{
    Cause,
    sqlx::{self, Connection, PgConnection},
};

use super::{
    report::{Level, Report},
    sql::{self, BREAK_IT, CHECK_THE_SERVICE, CREATE_THEM, Check, GRANT_THEM, Query},
};
use crate::{row_security::HIDDEN_TABLES, store::Database};

pub(super) async fn check(report: &mut Report, database: &Database) {
    let url = &database.url;
    let mut connection = match PgConnection::connect(url).await {
        Ok(connection) => connection,
        Err(error) => return report.unreachable(database.explain(error)),
    };

    sql::run(report, &mut connection, CHECKS).await;
    if let Err(error) = check_row_security(report, &mut connection).await {
        report.skipped("row-security", Cause::new(error));
    }
    match is_pooled(&mut connection, url).await {
        Ok(false) => {}
        Ok(true) => report.add(
            Level::Note,
            "pooler",
            "the address leads to a pooler in transaction mode, such as PgBouncer",
            "Set `statement_cache_capacity(0)` on the service's pool, or `max_prepared_statements` in \
             PgBouncer. Give the pooler more server connections than the service can hold locks at once.",
        ),
        Err(error) => report.skipped("pooler", Cause::new(error)),
    }

    report.store_id = connection.value("SELECT ensemble FROM zklock_server").await.ok();
    sql::watch_sessions(report, &mut connection, "id").await;
    let _ = connection.close().await;
}

/// Reports the tables in which a policy, or the lack of one, may hide rows from this role.
async fn check_row_security(report: &mut Report, connection: &mut PgConnection) -> sqlx::Result<()> {
    let query = format!(
        "SELECT string_agg(name, ', '), \
         string_agg(format('CREATE POLICY %I ON %s TO %I USING (true);', 'zklock_' || current_user, \
         (pg_identify_object('pg_class'::regclass, to_regclass(name), 0)).identity, current_user), chr(10)) \
         FROM ({HIDDEN_TABLES}) hidden HAVING count(*) > 0"
    );

    if let [tables, policies] = &connection.rows(&query).await?.concat()[..] {
        report.add(
            Level::Warning,
            "row-security",
            format_args!("row security may hide rows of {tables} from this role"),
            &format!(
                "Locks and keys are safe only if each role sees all rows. Drop any restrictive policy on these \
                 tables, and run this as their owner:\n{policies}"
            ),
        );
    }
    Ok(())
}

/// Returns whether two connections share a backend, or one connection changes its backend. Neither
/// can happen without a pooler.
async fn is_pooled(first: &mut PgConnection, url: &str) -> sqlx::Result<bool> {
    let mut second = PgConnection::connect(url).await?;
    let (mut of_first, mut of_second) = (BTreeSet::new(), BTreeSet::new());
    for _ in 0..5 {
        of_first.insert(first.value("SELECT pg_backend_pid()").await?);
        of_second.insert(second.value("SELECT pg_backend_pid()").await?);
    }
    let _ = second.close().await;
    Ok(of_first.len() > 1 || of_second.len() > 1 || of_first == of_second)
}

const CHECKS: &[Check] = &[
    Check {
        level: Level::Ok,
        name: "version",
        query: "SELECT format('PostgreSQL %s, database %s, role %s', current_setting('server_version'), \
                current_database(), current_user)",
        advice: "",
    },
    Check {
        level: Level::Warning,
        name: "version",
        query: "SELECT 'zklock supports PostgreSQL 14 and newer' WHERE current_setting('server_version_num')::int < 140000",
        advice: "Upgrade the server.",
    },
    Check {
        level: Level::Error,
        name: "replica",
        query: "SELECT 'the server is a standby' WHERE pg_is_in_recovery()",
        advice: "Use the address of the primary. A standby cannot grant locks or show transaction locks.",
    },
    Check {
        level: Level::Warning,
        name: "tables",
        query: "SELECT 'the search path lacks ' || string_agg(name, ', ') \
                FROM unnest('{zklock_server,zklock_run,zklock_session,zklock_line,zklock_permits,zklock_ticket}'::text[]) name \
                WHERE to_regclass(name) IS NULL HAVING count(*) > 0",
        advice: CREATE_THEM,
    },
    Check {
        level: Level::Warning,
        name: "second-tables",
        query: "SELECT format('%s exists in several schemas: %s', relname, string_agg(nspname, ', ' ORDER BY nspname)) \
                FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace \
                WHERE relname IN ('zklock_line', 'zklock_fence', 'zklock_once') AND relkind IN ('r', 'p') \
                GROUP BY relname HAVING count(*) > 1 ORDER BY relname",
        advice: "Processes that find different tables do not share all their locks. If they write the same data, stop \
                 them, drop the extra tables, and give all roles a `search_path` that finds the remaining ones. Copy the \
                 rows of an extra `zklock_once` first, or its keys can run again. \"Merging the tables of tenants\" in \
                 the manual has a script.",
    },
    Check {
        level: Level::Warning,
        name: "rights",
        query: "SELECT format('this role lacks %s on %s', string_agg(wanted, ', '), name), \
                format('GRANT %s ON %s TO %I;', string_agg(wanted, ', '), \
                (pg_identify_object('pg_class'::regclass, to_regclass(name), 0)).identity, current_user) \
                FROM unnest('{zklock_server,zklock_run,zklock_session,zklock_line,zklock_permits}'::text[]) name, \
                unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) wanted \
                WHERE NOT has_table_privilege(to_regclass(name), wanted) \
                AND (name, wanted) NOT IN (('zklock_server', 'DELETE'), ('zklock_run', 'UPDATE')) \
                AND has_table_privilege(to_regclass('zklock_line'), 'INSERT') GROUP BY name ORDER BY name",
        advice: GRANT_THEM,
    },
    Check {
        level: Level::Warning,
        name: "rights",
        query: "SELECT 'this role lacks USAGE on zklock_ticket', format('GRANT USAGE ON SEQUENCE %s TO %I;', \
                (pg_identify_object('pg_class'::regclass, to_regclass('zklock_ticket'), 0)).identity, current_user) \
                WHERE NOT has_sequence_privilege(to_regclass('zklock_ticket'), 'USAGE, UPDATE') \
                AND has_table_privilege(to_regclass('zklock_line'), 'INSERT')",
        advice: "If the service uses this role, run this as an administrator:",
    },
    Check {
        level: Level::Note,
        name: "rights",
        query: "SELECT 'this role cannot take locks', string_agg(format('GRANT %s %s.%I TO %I;', \
                CASE relkind WHEN 'S' THEN 'USAGE ON SEQUENCE' ELSE 'SELECT, INSERT, UPDATE, DELETE ON' END, \
                relnamespace::regnamespace, relname, current_user), chr(10) ORDER BY relname) \
                FROM unnest('{zklock_server,zklock_run,zklock_session,zklock_line,zklock_permits,zklock_ticket}'::text[]) name \
                JOIN pg_class c ON c.oid = to_regclass(name) \
                HAVING NOT has_table_privilege(to_regclass('zklock_line'), 'INSERT')",
        advice: CHECK_THE_SERVICE,
    },
    Check {
        level: Level::Note,
        name: "function",
        query: "SELECT format('the schema %s lacks the function zklock_begin_v3', relnamespace::regnamespace) \
                FROM pg_class WHERE oid = to_regclass('zklock_fence') \
                AND NOT EXISTS (SELECT FROM pg_proc WHERE proname = 'zklock_begin_v3' AND pronamespace = relnamespace)",
        advice: "Transactional calls stay correct, but they are slower without the function. Run the SQL from \
                 `zklock schema postgres --tables function` in that schema.",
    },
    Check {
        level: Level::Note,
        name: "function",
        query: "SELECT 'this role lacks EXECUTE on zklock_begin_v3', \
                format('GRANT EXECUTE ON FUNCTION %s.%I TO %I;', pronamespace::regnamespace, proname, current_user) \
                FROM pg_class c JOIN pg_proc p ON pronamespace = relnamespace \
                WHERE c.oid = to_regclass('zklock_fence') AND proname = 'zklock_begin_v3' \
                AND has_table_privilege(c.oid, 'UPDATE') AND NOT has_function_privilege(p.oid, 'EXECUTE')",
        advice: "Transactional calls stay correct, but they are slower without the function. If the service uses this \
                 role, run this as an administrator:",
    },
    Check {
        level: Level::Note,
        name: "function",
        query: "SELECT 'the search path lacks the function zklock_until_commit_v2' \
                WHERE to_regclass('zklock_fence') IS NOT NULL AND to_regproc('zklock_until_commit_v2') IS NULL",
        advice: "Only `until_commit` needs this function, and its first call creates it. If the service may not create \
                 functions, run the SQL from `zklock schema postgres --tables function`.",
    },
    Check {
        level: Level::Note,
        name: "function",
        query: "SELECT 'this role lacks EXECUTE on zklock_until_commit_v2', \
                format('GRANT EXECUTE ON FUNCTION %s.%I TO %I;', pronamespace::regnamespace, proname, current_user) \
                FROM pg_proc WHERE oid = to_regproc('zklock_until_commit_v2') \
                AND has_table_privilege(to_regclass('zklock_fence'), 'UPDATE') AND NOT has_function_privilege(oid, 'EXECUTE')",
        advice: "`until_commit` fails without the function. If the service uses this role, run this as an administrator:",
    },
    Check {
        level: Level::Warning,
        name: "function",
        query: "SELECT format('the function %s has a search_path that lacks its schema', proname), \
                format('ALTER FUNCTION %s.%I RESET search_path;', pronamespace::regnamespace, proname) \
                FROM pg_proc, unnest(proconfig) setting \
                WHERE oid IN (to_regproc('zklock_begin_v3'), to_regproc('zklock_until_commit_v2')) \
                AND starts_with(setting, 'search_path=') \
                AND pronamespace::regnamespace::text <> ALL (string_to_array(substr(setting, 13), ', ')) ORDER BY proname",
        advice: "The function cannot find zklock's tables, so `until_commit` fails and transactional calls are slower. It \
                 runs with its caller's rights, and needs no search path of its own. Run this as its owner:",
    },
    Check {
        level: Level::Warning,
        name: "durability",
        query: "SELECT 'fsync is off' WHERE current_setting('fsync') = 'off'",
        advice: "A crash of the machine can lose granted locks and committed data. Set `fsync = on`.",
    },
    Check {
        level: Level::Note,
        name: "durability",
        query: "SELECT 'the standbys are asynchronous' \
                WHERE current_setting('synchronous_standby_names') = '' AND EXISTS (SELECT FROM pg_stat_replication)",
        advice: "A failover can lose the last commits and locks, so a lock can have two holders. That lasts for \
                 `session_timeout`, or for as long as the old primary accepts writes. Synchronous replication prevents \
                 the loss. See \"Failovers\" in the manual.",
    },
    Check {
        level: Level::Warning,
        name: "read-only",
        query: "SELECT 'transactions are read-only by default' WHERE current_setting('default_transaction_read_only') = 'on' \
                AND has_table_privilege(to_regclass('zklock_line'), 'INSERT')",
        advice: "Fenced transactions fail. If the database has moved, use the new address. Otherwise reset \
                 `default_transaction_read_only`.",
    },
    Check {
        level: Level::Note,
        name: "isolation",
        query: "SELECT 'the default isolation level is ' || level FROM current_setting('default_transaction_isolation') level \
                WHERE level <> 'read committed'",
        advice: "Transactional calls stay correct, but they take every lock through the queue, which is slower.",
    },
    Check {
        level: Level::Note,
        name: "encoding",
        query: "SELECT 'the database is encoded in ' || name FROM current_setting('server_encoding') name \
                WHERE name NOT IN ('UTF8', 'SQL_ASCII')",
        advice: "Text with a character that this encoding lacks cannot be stored. Use a UTF8 database.",
    },
    Check {
        level: Level::Warning,
        name: "publication",
        query: "SELECT format('the publication %s is FOR ALL TABLES', pubname) FROM pg_publication WHERE puballtables",
        advice: "A subscriber stops when zklock creates a table that the subscriber lacks. Run the SQL from \
                 `zklock schema` on both sides, and set `migrate(false)`.",
    },
    Check {
        level: Level::Warning,
        name: "long-transaction",
        query: "SELECT format('backend %s has had a transaction open for %s', pid, date_trunc('second', now() - xact_start)) \
                FROM pg_stat_activity WHERE datname = current_database() AND backend_type = 'client backend' \
                AND xact_start < now() - interval '10 minutes' ORDER BY xact_start LIMIT 10",
        advice: "Dead rows pile up in the lock tables meanwhile, which slows down every lock. End the transaction.",
    },
    Check {
        level: Level::Warning,
        name: "notifications",
        query: "SELECT 'the queue of notifications is more than half full' WHERE pg_notification_queue_usage() > 0.5",
        advice: "Find the connection that listens and has a transaction open, and end it. The server's log names it.",
    },
    Check {
        level: Level::Warning,
        name: "orphan",
        query: "SELECT DISTINCT path || ' has a queue entry without a session' FROM zklock_line l \
                WHERE NOT EXISTS (SELECT FROM zklock_session WHERE id = l.session) \
                AND path NOT LIKE '% {waits}' LIMIT 10",
        advice: BREAK_IT,
    },
];
