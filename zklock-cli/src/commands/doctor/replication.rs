//! Finds a database that cannot commit, because it is a replica or because its commits wait for other servers.
//!
//! While commits wait, living processes show no heartbeat, and their transactions keep their locks. The usual advice
//! for those symptoms is harmful then: a broken lock gets a second holder, and a terminated commit becomes visible
//! although no standby has it. This check therefore runs last, and withdraws that advice.

use std::time::Duration;

use tokio::time::timeout;
use zklock::{
    __private::Topology,
    sqlx::{self, Connection, MySqlConnection, PgConnection},
};

use super::{
    mysql,
    report::{Level, Report},
    sql::{self, Check, Query, Sample},
};
use crate::store::{Database, Dialect};

const CHECK: &str = "replication";

/// The time limit for one database.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// The checks that blame a transaction for the locks that it keeps.
const BLAMING_TRANSACTIONS: [&str; 2] = ["locked-tables", "long-transaction"];

const RESTORE_STANDBY: &str = "Bring a standby back, or follow your cluster's procedure for running without one. Do \
    not break locks or end the waiting connections, because the primary then shows commits that a failover can lose.";

const RESTORE_GROUP: &str = "Bring the missing members back. `performance_schema.replication_group_members` shows their \
    state. Do not break locks or end the waiting connections, because the group may still apply their commits.";

const USE_PRIMARY: &str =
    "Use the address of the primary. A replica cannot run the transactions of your services.";

/// Checks the lock store's own database and that of `--database`.
pub(super) async fn check(report: &mut Report, own: Option<&Database>, data: Option<&Database>) {
    if let Some(own) = own {
        // The heartbeats on a replica can be old too.
        let is_replica = report.has("replica");
        if check_database(report, own, None).await || is_replica {
            report.withdraw("dead-session", "heartbeats cannot be committed on this server");
        }
    }

    if let Some(data) = data.filter(|data| own.is_none_or(|own| own.url != data.url)) {
        check_database(report, data, Some("--database")).await;
    }
}

/// Returns whether the commits of `database` wait. `option` is the option that names it, unless it is the lock store.
async fn check_database(report: &mut Report, database: &Database, option: Option<&str>) -> bool {
    let find = async {
        match database.dialect {
            Dialect::Postgres => find_on_postgres(report, &database.url, option.is_some()).await,
            Dialect::Mysql => find_on_mysql(report, &database.url, option.is_some()).await,
            Dialect::Sqlite => Ok(None),
        }
    };

    let why = match timeout(TIME_LIMIT, find).await {
        Ok(Ok(None)) => return false,
        Ok(Ok(Some(Stall { message, advice }))) => {
            let place = option.map_or_default(|option| format!(" (in {option})"));
            report.add(Level::Error, CHECK, message + &place, advice);
            for check in BLAMING_TRANSACTIONS {
                report.withdraw(check, "transactions keep their locks while their commits wait");
            }
            return true;
        }
        Ok(Err(error)) => database.explain(error),
        Err(_) => format!("no answer within {TIME_LIMIT:?}"),
    };

    if !report.has("connection") {
        report.skipped(CHECK, why);
    }
    false
}

/// The reason why commits wait.
struct Stall {
    message: String,
    advice: &'static str,
}

const STANDBY: Check = Check {
    level: Level::Error,
    name: "replica",
    query: "SELECT 'the server of --database is a standby' WHERE pg_is_in_recovery()",
    advice: USE_PRIMARY,
};

/// Returns the query for the reasons why commits wait. The lock store's commits wait for a standby regardless of
/// the default of `synchronous_commit`, so that default counts only if `is_data` says that this is another database.
///
/// Any role sees the rows of `pg_stat_replication`, but only a privileged one sees their `sync_state`. The wait
/// events show a standby that is connected but silent. A role sees at least those of its own backends. A wait is
/// identified by its transaction, because one statement can commit many times, as a procedure does.
fn stalls_on_postgres(is_data: bool) -> String {
    format!(
        "SELECT 'the server needs a synchronous standby and has none, so commits wait', NULL AS wait \
         WHERE current_setting('synchronous_standby_names') <> '' AND NOT pg_is_in_recovery() \
         AND (current_setting('synchronous_commit') NOT IN ('off', 'local') OR NOT {is_data}) \
         AND NOT EXISTS (SELECT FROM pg_stat_replication WHERE sync_state IS NULL OR sync_state <> 'async') \
         UNION ALL SELECT 'commits are waiting for a synchronous standby', concat_ws(' ', pid, backend_xid, xact_start) \
         FROM pg_stat_activity WHERE wait_event = 'SyncRep' ORDER BY wait NULLS FIRST"
    )
}

async fn find_on_postgres(report: &mut Report, url: &str, is_data: bool) -> sqlx::Result<Option<Stall>> {
    let mut connection = PgConnection::connect(url).await?;
    if is_data {
        sql::run(report, &mut connection, &[STANDBY]).await;
    }

    let stalls = connection.lasting_rows(&stalls_on_postgres(is_data)).await?;
    let _ = connection.close().await;
    Ok(stalls.into_iter().flatten().next().map(|message| Stall { message, advice: RESTORE_STANDBY }))
}

const READ_ONLY: Check = Check {
    level: Level::Error,
    name: "replica",
    // `read_only` is a word on MariaDB 12, and a number elsewhere.
    query: "SELECT 'the server of --database is read-only' FROM DUAL \
            WHERE CONCAT(@@global.read_only) NOT IN ('0', 'OFF')",
    advice: USE_PRIMARY,
};

/// Selects a message if this member of a group reaches at most half of the members.
const LOST_MAJORITY: &str = "SELECT CONCAT('the group has no majority: ', lost, ' of ', members, ' members cannot be reached') \
    FROM (SELECT SUM(MEMBER_STATE = 'UNREACHABLE') lost, COUNT(*) members \
    FROM performance_schema.replication_group_members) counts WHERE 2 * lost >= members";

async fn find_on_mysql(report: &mut Report, url: &str, is_data: bool) -> sqlx::Result<Option<Stall>> {
    let mut connection = mysql::connect(url).await?;
    if is_data {
        sql::run(report, &mut connection, &[READ_ONLY]).await;
    }

    let stall = match Topology::read(&mut connection).await? {
        Topology::Group { .. } => find_in_group(report, &mut connection).await?,
        _ => find_semi_synchronous(&mut connection).await?,
    };
    let _ = connection.close().await;
    Ok(stall)
}

async fn find_in_group(report: &mut Report, connection: &mut MySqlConnection) -> sqlx::Result<Option<Stall>> {
    // A login sees at least its own connections. `TIME` excludes a connection that commits often but briefly. The
    // server's own threads can keep showing the state of their last commit.
    const WAITING: &str = "SELECT ID FROM information_schema.PROCESSLIST \
        WHERE STATE = 'waiting for handler commit' AND TIME >= 2 AND USER <> 'system user' AND INFO IS NOT NULL";

    match connection.value(LOST_MAJORITY).await {
        Ok(message) if message.is_empty() => {}
        Ok(message) => return Ok(Some(Stall { message, advice: RESTORE_GROUP })),
        Err(error) => report.skipped(CHECK, format_args!("the members of the group cannot be read: {error}")),
    }

    let is_stalled = !connection.lasting_rows(WAITING).await?.is_empty();
    let message = "commits are waiting for the group, which may have lost its majority".to_owned();
    Ok(is_stalled.then_some(Stall { message, advice: RESTORE_GROUP }))
}

/// Reports a stall if commits wait for a replica, and none of them ends during a pause.
///
/// The process list would not do. Only the first waiting commit shows that state, and it may belong to another login.
async fn find_semi_synchronous(connection: &mut MySqlConnection) -> sqlx::Result<Option<Stall>> {
    let Some(ended) = ended_waits(connection).await? else { return Ok(None) };
    connection.pause().await?;

    let is_stalled = ended_waits(connection).await? == Some(ended);
    let message = "commits are waiting for a semi-synchronous replica".to_owned();
    Ok(is_stalled.then_some(Stall { message, advice: RESTORE_STANDBY }))
}

/// Returns how many commits have ended their wait for a replica, or `None` if no commit is waiting.
async fn ended_waits(connection: &mut MySqlConnection) -> sqlx::Result<Option<u64>> {
    // The names of these counters continue with `master` or `source`, depending on the server's plugin.
    let counters = connection.rows("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync%'").await?;
    let sum = |suffix: &str| -> u64 {
        let rows = counters.iter().filter(|row| row.first().is_some_and(|name| name.ends_with(suffix)));
        rows.filter_map(|row| row.last()?.parse::<u64>().ok()).sum()
    };
    Ok((sum("_wait_sessions") > 0).then(|| sum("_yes_tx") + sum("_no_tx")))
}
