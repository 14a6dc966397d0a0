//! The checks for MariaDB and MySQL.

use zklock::{
    __private::Topology,
    sqlx::{self, Connection, MySqlConnection, mysql::MySqlDatabaseError},
};

use super::{
    report::{Level, Report},
    sql::{self, BREAK_IT, CHECK_THE_SERVICE, CREATE_THEM, Check, GRANT_THEM, Query},
};
use crate::store::Database;

/// Each lock table, with one of its columns.
pub(super) const TABLES: [(&str, &str); 6] = [
    ("zklock_line", "path"),
    ("zklock_path", "path"),
    ("zklock_permits", "path"),
    ("zklock_server", "only_row"),
    ("zklock_session", "id"),
    ("zklock_ticket", "bucket"),
];

pub(super) async fn check(report: &mut Report, database: &Database) {
    let url = &database.url;
    let mut connection = match connect(url).await {
        Ok(connection) => connection,
        Err(error) => return report.unreachable(database.explain(error)),
    };

    sql::run(report, &mut connection, CHECKS).await;
    if let Err(error) = check_server(report, &mut connection).await {
        report.skipped("version", error);
    }
    check_topology(report, &mut connection).await;
    check_tables(report, &mut connection).await;

    report.store_id = connection.value("SELECT HEX(ensemble) FROM zklock_server").await.ok();
    sql::watch_sessions(report, &mut connection, "HEX(id)").await;
    let _ = connection.close().await;
}

/// Opens a connection on which the server's defaults can neither hide a finding nor cut a check short.
pub(super) async fn connect(url: &str) -> sqlx::Result<MySqlConnection> {
    const SETTINGS: &str = "SET SESSION sql_select_limit = 1000000, sql_big_selects = 1, sql_safe_updates = 0, \
        autocommit = 1, wait_timeout = 28800 /*M!100300 , max_statement_time = 0 */ /*!50708 , max_execution_time = 0 */";

    let mut connection = MySqlConnection::connect(url).await?;
    connection.rows(SETTINGS).await?;
    // A read-only transaction would refuse the probes for locked tables and missing rights.
    connection.rows("SET SESSION TRANSACTION READ WRITE").await?;
    Ok(connection)
}

async fn check_server(report: &mut Report, connection: &mut MySqlConnection) -> sqlx::Result<()> {
    let version = connection.value("SELECT VERSION()").await?;
    let oldest = if version.contains("MariaDB") { (10, 6) } else { (8, 0) };
    if super::major_and_minor(&version).is_some_and(|version| version < oldest) {
        report.add(
            Level::Error,
            "version",
            "zklock needs MariaDB 10.6, MySQL 8.0 or newer",
            "Upgrade the server.",
        );
    }

    // A proxy with its own connection ids answers exactly the first of these queries itself.
    let told = connection.value("SELECT CONNECTION_ID()").await?;
    if told != connection.value("SELECT CONNECTION_ID() + 0").await? {
        report.add(
            Level::Warning,
            "pooler",
            "the address leads to a proxy with its own connection ids, such as ProxySQL",
            "zklock cannot end the transaction of a hung holder through it. Connect to the server directly.",
        );
    }

    Ok(())
}

/// Runs the checks that depend on the server's cluster.
async fn check_topology(report: &mut Report, connection: &mut MySqlConnection) {
    let topology = Topology::read(connection).await.unwrap_or_else(|error| {
        report.skipped("cluster", error);
        Topology::Single
    });
    if topology.sign_of_several_writers().is_some() {
        report.add(
            Level::Warning,
            "cluster",
            "the server is one of several primaries",
            "A lock on one node does not block a call on another. Connect all services to the same node.",
        );
    }

    if let Topology::Group { .. } = topology {
        sql::run(report, connection, &[KEY_IN_GROUP]).await;
    }
}

/// zklock does not create this foreign key, but an existing table may have it.
const KEY_IN_GROUP: Check = Check {
    level: Level::Warning,
    name: "switchover",
    query: "SELECT 'zklock_line has a cascading foreign key, which the group refuses during a switchover', \
            CONCAT('ALTER TABLE zklock_line DROP FOREIGN KEY `', REPLACE(CONSTRAINT_NAME, '`', '``'), '`;') \
            FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE CONSTRAINT_SCHEMA = DATABASE() \
            AND TABLE_NAME = 'zklock_line' AND DELETE_RULE = 'CASCADE'",
    advice: "Every queue then stops, and jobs and leaders lose their locks. zklock does not need the key, so run \
             this in the same database:",
};

/// Finds missing tables and rights.
async fn check_tables(report: &mut Report, connection: &mut MySqlConnection) {
    let mut missing = Vec::new();
    let mut lacking = Vec::new();
    for (table, column) in TABLES {
        let access = Access::test(connection, table, column).await;
        if access.is_missing {
            missing.push(table);
        }
        if !access.lacking.is_empty() {
            lacking.push((table, access.lacking));
        }
    }

    if !missing.is_empty() {
        report.add(
            Level::Warning,
            "tables",
            format_args!("the database lacks {}", missing.join(", ")),
            CREATE_THEM,
        );
    }

    let Some(login) = Login::read(connection).await else {
        return report.skipped("rights", "the user cannot be read");
    };
    let grant = |(table, rights): &(&str, Vec<&str>)| format!("\n{}", login.grant(table, rights));
    if lacking.iter().any(|(table, rights)| *table == "zklock_line" && rights.contains(&"INSERT")) {
        let advice = CHECK_THE_SERVICE.to_owned() + &lacking.iter().map(grant).collect::<String>();
        return report.add(Level::Note, "rights", "this user cannot take locks", &advice);
    }

    for lack @ (table, rights) in &lacking {
        let message = format!("this user lacks {} on {table}", rights.join(", "));
        report.add(Level::Warning, "rights", message, &(GRANT_THEM.to_owned() + &grant(lack)));
    }
}

/// What keeps the user from using a table.
#[derive(Default)]
pub(super) struct Access {
    pub(super) is_missing: bool,
    pub(super) lacking: Vec<&'static str>,
}

impl Access {
    /// `EXPLAIN` needs the same rights as the statement that it explains, but does not run it.
    pub(super) async fn test(connection: &mut MySqlConnection, table: &str, column: &str) -> Self {
        let mut access = Self::default();
        for (right, statement) in [
            ("SELECT", format!("SELECT {column} FROM {table} WHERE 0")),
            ("INSERT", format!("INSERT INTO {table} ({column}) SELECT 0 FROM DUAL WHERE 0")),
            ("UPDATE", format!("UPDATE {table} SET {column} = 0 WHERE 0")),
            ("DELETE", format!("DELETE FROM {table} WHERE 0")),
        ] {
            match connection.rows(&format!("EXPLAIN {statement}")).await.err().as_ref().and_then(error_number)
            {
                Some(1146) if right == "SELECT" => access.is_missing = true,
                Some(1142 | 1143) => access.lacking.push(right),
                _ => {}
            }
        }
        access
    }
}

/// The database and the account of a connection, quoted for SQL.
pub(super) struct Login {
    database: String,
    account: String,
}

impl Login {
    pub(super) async fn read(connection: &mut MySqlConnection) -> Option<Self> {
        let login = connection.rows("SELECT DATABASE(), CURRENT_USER() LIMIT 1").await.ok()?.concat();
        let [database, account] = &login[..] else { return None };
        let (user, host) = account.rsplit_once('@').unwrap_or((account, "%"));
        let [database, user, host] =
            [database, user, host].map(|name| format!("`{}`", name.replace('`', "``")));
        Some(Self { database, account: format!("{user}@{host}") })
    }

    pub(super) fn grant(&self, table: &str, rights: &[&str]) -> String {
        format!("GRANT {} ON {}.{table} TO {};", rights.join(", "), self.database, self.account)
    }
}

pub(super) fn error_number(error: &sqlx::Error) -> Option<u16> {
    error.as_database_error()?.try_downcast_ref::<MySqlDatabaseError>().map(MySqlDatabaseError::number)
}

const CHECKS: &[Check] = &[
    Check {
        level: Level::Ok,
        name: "version",
        query: "SELECT CONCAT(IF(VERSION() LIKE '%MariaDB%', 'MariaDB ', 'MySQL '), VERSION(), ', database ', \
                COALESCE(DATABASE(), '(none)'), ', user ', CURRENT_USER())",
        advice: "",
    },
    Check {
        level: Level::Error,
        name: "replica",
        // `read_only` is a word on MariaDB 12, and a number elsewhere.
        query: "SELECT 'the server is read-only' FROM DUAL WHERE CONCAT(@@global.read_only) NOT IN ('0', 'OFF')",
        advice: "Use the address of the primary. A replica cannot grant locks or show transaction locks.",
    },
    Check {
        level: Level::Error,
        name: "binlog",
        query: "SELECT 'binlog_format is STATEMENT' FROM DUAL WHERE @@log_bin AND @@binlog_format = 'STATEMENT'",
        advice: "Set `binlog_format` to ROW or MIXED.",
    },
    Check {
        level: Level::Error,
        name: "engine",
        query: "SELECT CONCAT(TABLE_NAME, ' uses the engine ', ENGINE), \
                CONCAT('ALTER TABLE `', REPLACE(TABLE_NAME, '`', '``'), '` ENGINE = InnoDB;') FROM information_schema.TABLES \
                WHERE TABLE_SCHEMA = DATABASE() AND LEFT(TABLE_NAME, 7) = 'zklock_' AND ENGINE <> 'InnoDB'",
        advice: "Only InnoDB has the row locks that zklock needs. Run this in the same database:",
    },
    Check {
        level: Level::Note,
        name: "second-tables",
        query: "SELECT CONCAT('other databases have lock tables too: ', LEFT(GROUP_CONCAT(TABLE_SCHEMA SEPARATOR ', '), 200)) \
                FROM information_schema.TABLES WHERE TABLE_NAME = 'zklock_line' AND NOT TABLE_SCHEMA <=> DATABASE() \
                HAVING COUNT(*) > 0",
        advice: "Each database has separate locks. Services that write the same data must name the same database in \
                 their addresses.",
    },
    Check {
        level: Level::Warning,
        name: "durability",
        query: "SELECT CONCAT('innodb_flush_log_at_trx_commit is ', @@innodb_flush_log_at_trx_commit) FROM DUAL \
                WHERE @@innodb_flush_log_at_trx_commit IN (0, 2)",
        advice: "A crash can lose granted locks, which then have two holders. Set it to 1.",
    },
    Check {
        level: Level::Warning,
        name: "orphan",
        query: "SELECT DISTINCT CONCAT(path, ' has a queue entry without a session') FROM zklock_line l \
                WHERE (SELECT COUNT(*) FROM zklock_session WHERE id = l.session) = 0 \
                AND path NOT LIKE '% {waits}' LIMIT 10",
        advice: BREAK_IT,
    },
];
