//! Finds out whether a dump, a migration or a rewrite has locked one of zklock's tables.

use std::time::Duration;

use tokio::time::timeout;
use zklock::sqlx::{self, Connection, MySqlConnection, PgConnection};

use super::{
    mysql,
    report::{Level, Report},
    sql::{LASTING, Query, Sample},
};
use crate::store::{Database, Dialect};

/// The time limit for one database, after which the other checks report why it does not reply.
const TIME_LIMIT: Duration = Duration::from_secs(10);

const ER_LOCK_WAIT_TIMEOUT: u16 = 1205;

/// Selects the table locks that conflict with writes. A lock that is not granted yet counts too, because later
/// statements queue behind it. The second column tells the transactions of one backend apart.
///
/// A statement that waits for a row has a `tuple` lock, which names the table too.
const LOCKS_ON_POSTGRES: &str = "\
    SELECT DISTINCT format('%s is locked by %s', relname, coalesce('backend ' || pid::text, 'a prepared transaction')), \
    virtualtransaction FROM pg_locks JOIN pg_class c ON c.oid = relation \
    WHERE locktype = 'relation' AND database = (SELECT oid FROM pg_database WHERE datname = current_database()) \
    AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock') \
    AND left(relname, 7) = 'zklock_' AND relkind IN ('r', 'p') AND pg_table_is_visible(c.oid) ORDER BY 1";

const ADVICE_ON_POSTGRES: &str = "Calls wait or fail until the command ends, which may be `VACUUM FULL`, `CLUSTER`, \
    `REINDEX` or `ALTER TABLE`. That command may itself be waiting, for example for a dump. `pg_stat_activity` shows \
    the command, and `SELECT pg_terminate_backend(PID)` ends it. Run `zklock doctor` again afterwards, because the \
    other checks were skipped.";

const ADVICE_ON_MYSQL: &str = "Calls wait or fail until the table is free. Look in `SHOW PROCESSLIST` for a dump, \
    `LOCK TABLES`, `FLUSH TABLES WITH READ LOCK` or `ALTER TABLE`, and wait for it or end it with `KILL ID`. A dump \
    with `--single-transaction` locks no table. Run `zklock doctor` again afterwards, because the other checks were \
    skipped.";

/// The finding that a table is locked.
pub(super) struct Locked {
    message: String,
    advice: &'static str,
}

impl Locked {
    pub(super) fn add_to(self, report: &mut Report) {
        report.add(Level::Error, "locked-tables", self.message, self.advice);
    }
}

/// Fails if one of `databases` has a locked table. Any other failure is left to the other checks.
pub(super) async fn check(databases: [Option<&Database>; 2]) -> Result<(), Locked> {
    for database in databases.into_iter().flatten() {
        let find = async {
            match database.dialect {
                Dialect::Postgres => find_on_postgres(&database.url).await,
                Dialect::Mysql => find_on_mysql(&database.url).await,
                Dialect::Sqlite => Ok(None),
            }
        };
        if let Ok(Ok(Some(locked))) = timeout(TIME_LIMIT, find).await {
            return Err(locked);
        }
    }
    Ok(())
}

async fn find_on_postgres(url: &str) -> sqlx::Result<Option<Locked>> {
    let mut connection = PgConnection::connect(url).await?;
    let locks = connection.lasting_rows(LOCKS_ON_POSTGRES).await?;
    let _ = connection.close().await;

    let messages: Vec<_> = locks.iter().map(|lock| lock[0].as_str()).collect();
    Ok((!messages.is_empty()).then(|| Locked { message: messages.join("; "), advice: ADVICE_ON_POSTGRES }))
}

/// Only an administrator can list the table locks here, so this asks for each table as a writer would.
async fn find_on_mysql(url: &str) -> sqlx::Result<Option<Locked>> {
    let mut connection = mysql::connect(url).await?;
    connection.rows(&format!("SET SESSION lock_wait_timeout = {}", LASTING.as_secs())).await?;

    let mut locked = None;
    for table in mysql::TABLES.map(|(table, _)| table).into_iter().chain(["zklock_fence", "zklock_once"]) {
        // MySQL refuses `FOR UPDATE` to a user who may only read.
        if has_to_wait(&mut connection, &format!("SELECT 1 FROM {table} WHERE 0 FOR UPDATE")).await
            || has_to_wait(&mut connection, &format!("SELECT 1 FROM {table} WHERE 0")).await
        {
            let message = format!("{table} is locked, and other tables may be too");
            locked = Some(Locked { message, advice: ADVICE_ON_MYSQL });
            break;
        }
    }

    let _ = connection.close().await;
    Ok(locked)
}

async fn has_to_wait(connection: &mut MySqlConnection, query: &str) -> bool {
    connection.rows(query).await.is_err_and(|error| mysql::error_number(&error) == Some(ER_LOCK_WAIT_TIMEOUT))
}
