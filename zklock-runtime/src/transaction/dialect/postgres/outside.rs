//! Stops a transaction, and finds out what became of it, from a connection of our own.

use std::sync::atomic::Ordering;

use sqlx::{
    AssertSqlSafe, ConnectOptions, Connection, PgConnection, Row as _, postgres::PgConnectOptions, query,
    query_scalar, raw_sql,
};

use super::{Mark, Origin};
use crate::transaction::{
    database::{Verdict, code},
    fence::{Row, Stored},
};

pub(super) async fn cancel(options: &PgConnectOptions, mark: &Mark) -> sqlx::Result<()> {
    let mut connection = connect(options).await?;
    signal(&mut connection, "pg_cancel_backend", mark).await?;
    leave(connection).await;
    Ok(())
}

pub(super) async fn stop(options: &PgConnectOptions, mark: &Mark) -> sqlx::Result<bool> {
    let mut connection = connect(options).await?;
    let found = signal(&mut connection, "pg_terminate_backend", mark).await?;
    // Granted when the transaction is over, and not before. Shared, so that others who stop it are not taken for it.
    query("SELECT pg_advisory_xact_lock_shared($1)").bind(mark.key).execute(&mut connection).await?;
    let origin = mark.origin().clone();
    if let (1.., Some(Origin { xid: Some(xid), .. })) = (found, &origin) {
        // It had its lock when it was ended: whatever the body did was done in it.
        let is_undone = status(&mut connection, *xid).await?.as_deref() == Some("aborted");
        mark.undone.store(is_undone, Ordering::Relaxed);
    }
    let confirmed = match origin {
        Some(Origin { server, .. }) if found == 0 => server == started(&mut connection).await?,
        // Found; or its first statement was not answered, so that no body has begun in it: nothing will come of it, on
        // whatever server it is.
        _ => true,
    };
    leave(connection).await;
    Ok(confirmed)
}

pub(super) async fn resolve(
    options: &PgConnectOptions,
    mark: &Mark,
    row: &Row,
) -> sqlx::Result<Option<Verdict>> {
    let Some(origin) = mark.origin().clone() else { return Ok(None) };
    let mut connection = connect(options).await?;
    let mut verdict = None;
    // An id means something to the server that gave it, and to no other.
    if let Some(xid) = origin.xid
        && origin.server == started(&mut connection).await?
    {
        // Granted when the transaction is over.
        let over = query("SELECT pg_advisory_xact_lock_shared($1)").bind(mark.key);
        match over.execute(&mut connection).await {
            Err(error) if code(&error).is_some_and(|code| code == "55P03") => return Ok(None),
            outcome => outcome.map(drop)?,
        }
        verdict = match status(&mut connection, xid).await?.as_deref() {
            Some("committed") => Some(Verdict::Committed),
            Some("aborted") => Some(Verdict::NotCommitted),
            _ => None,
        };
    }
    if verdict.is_none() {
        // The row was raised within the transaction. One that is not found was not waited for either.
        verdict = locked(&mut connection, row, &origin).await?.map(|stored| row.verdict(&stored));
    }
    leave(connection).await;
    Ok(verdict)
}

/// When the server was started, as [`Origin`] has it.
async fn started(connection: &mut PgConnection) -> sqlx::Result<i64> {
    query("SELECT pg_postmaster_start_time()").fetch_one(connection).await?.try_get_unchecked(0)
}

/// A connection of our own, in a transaction whose settings are ours whatever those of the role and the database are. It leaves
/// none behind: a pooler may give the server's side of it to somebody else.
async fn connect(options: &PgConnectOptions) -> sqlx::Result<PgConnection> {
    const LIMITS: &str = "; SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = 5000";
    // Without names for statements: a pooler may have another server's side for each transaction.
    let mut connection = options.clone().statement_cache_capacity(0).connect().await?;
    let begin = |access| AssertSqlSafe(format!("BEGIN ISOLATION LEVEL READ COMMITTED{access}{LIMITS}"));
    match raw_sql(begin(" READ WRITE")).execute(&mut connection).await {
        // A standby, on which nobody writes.
        Err(sqlx::Error::Database(_)) => {
            raw_sql("ROLLBACK").execute(&mut connection).await?;
            raw_sql(begin("")).execute(&mut connection).await?;
        }
        outcome => outcome.map(drop)?,
    }
    Ok(connection)
}

async fn leave(mut connection: PgConnection) {
    // Whatever comes of it, the server undoes the transaction.
    let _ = raw_sql("ROLLBACK").execute(&mut connection).await;
    let _ = connection.close().await;
}

/// Calls a function of the server on the process that the transaction runs in. Returns how many were found.
///
/// Not on one whose COMMIT waits for a standby: told to stop, it gives up that wait, and what is committed here alone would
/// look like what is safe.
async fn signal(connection: &mut PgConnection, function: &str, mark: &Mark) -> sqlx::Result<i64> {
    let (class, object) = mark.halves();
    let text = format!(
        "SELECT count({function}(pid)) FROM pg_locks JOIN pg_stat_activity USING (pid) \
         WHERE wait_event IS DISTINCT FROM 'SyncRep' AND locktype = 'advisory' AND mode = 'ExclusiveLock' AND granted \
         AND database = (SELECT oid FROM pg_database WHERE datname = current_database()) \
         AND classid::int8 = $1 AND objid::int8 = $2 AND objsubid = 1"
    );
    query_scalar(AssertSqlSafe(text)).bind(class).bind(object).fetch_one(connection).await
}

/// What became of a transaction, by its id.
async fn status(connection: &mut PgConnection, xid: i64) -> sqlx::Result<Option<String>> {
    query_scalar("SELECT txid_status($1)").bind(xid).fetch_one(connection).await
}

/// The row, when nobody's transaction has it any more: in the table that it was raised in, and as who raised it. What a pool sets
/// on its connections, this one does not have.
async fn locked(connection: &mut PgConnection, row: &Row, origin: &Origin) -> sqlx::Result<Option<Stored>> {
    let table: Option<String> = query_scalar("SELECT oid::regclass::text FROM pg_class WHERE oid = $1")
        .bind(origin.table)
        .fetch_optional(&mut *connection)
        .await?;
    let Some(table) = table else { return Ok(None) };
    if let Some(role) = &origin.role {
        query("SELECT set_config('role', $1, true)").bind(role).execute(&mut *connection).await?;
    }
    let text = format!("SELECT ensemble, token, attempt, writer FROM {table} WHERE path = $1 FOR UPDATE");
    query(AssertSqlSafe(text))
        .bind(&row.key)
        .fetch_optional(connection)
        .await?
        .as_ref()
        .map(Stored::read)
        .transpose()
}

#[cfg(test)]
mod tests {
    use sqlx::Postgres;
    use uuid::Uuid;

    use super::*;
    use crate::transaction::database::Driver;

    /// A pooler gives the server's side of a connection to the next client once its transaction is over.
    #[tokio::test]
    async fn connections_of_our_own_leave_no_settings_behind() {
        let server = zklock_testkit::Postgres::shared().await.unwrap();
        let options: PgConnectOptions = server.create_database("settings").await.unwrap().parse().unwrap();
        let settings = "SELECT concat_ws(' ', current_setting('statement_timeout'), current_setting('lock_timeout'), \
                        current_setting('transaction_isolation'), current_setting('transaction_read_only'))";
        let options = options.options([
            ("statement_timeout", "30s"),
            ("default_transaction_isolation", "serializable"),
            ("default_transaction_read_only", "on"),
        ]);
        let mut ours = connect(&options).await.unwrap();
        let set: String = query_scalar(settings).fetch_one(&mut ours).await.unwrap();
        assert_eq!(set, "0 5s read committed off");
        raw_sql("COMMIT").execute(&mut ours).await.unwrap();
        let left: String = query_scalar(settings).fetch_one(&mut ours).await.unwrap();
        assert_eq!(left, "30s 0 serializable on");
    }
    /// The reaper, a joined call and a rollback may all do so at once.
    #[tokio::test]
    async fn those_who_stop_one_transaction_do_not_stop_each_other() {
        let server = zklock_testkit::Postgres::shared().await.unwrap();
        let options: PgConnectOptions = server.create_database("stops").await.unwrap().parse().unwrap();
        let mark = Postgres::mark(Uuid::new_v4(), std::sync::Arc::new(|| true));
        let mut first = connect(&options).await.unwrap();
        let granted = query("SELECT pg_advisory_xact_lock_shared($1)").bind(mark.key);
        granted.execute(&mut first).await.unwrap();
        assert!(Postgres::stop(&options, &mark, None).await.unwrap());
        first.ping().await.expect("the other one has ended it");
    }
}
