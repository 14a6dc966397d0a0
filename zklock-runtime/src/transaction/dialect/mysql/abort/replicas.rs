//! Proves that the semi-synchronous replicas have a commit.
//!
//! The proof changes the age of a row, because only a real change is replicated.

use std::time::Duration;

use sqlx::{AssertSqlSafe, Connection as _, MySql, MySqlConnection, query, raw_sql};
use tokio::time::timeout;

use super::{IDENTIFY, Identity, Reach, ServerInfo, connect, reach};
use crate::{
    background::clock::Tick,
    transaction::{
        driver::{Options, replicas::Replicas},
        fence_row::Row,
        once_key::Once,
    },
};

impl Replicas for MySql {
    async fn has_replicas(connection: &mut MySqlConnection) -> sqlx::Result<bool> {
        let text = "SHOW GLOBAL STATUS WHERE Value = 'ON' \
                    AND Variable_name IN ('Rpl_semi_sync_master_status', 'Rpl_semi_sync_source_status')";
        Ok(!raw_sql(text).fetch_all(connection).await?.is_empty())
    }

    async fn begin_proof(
        options: &Options<Self>,
        identity: &Identity,
        row: &Row,
    ) -> sqlx::Result<Option<MySqlConnection>> {
        if !*identity.needs_replica.lock() {
            return Ok(None);
        }
        let origin = identity.origin.lock().clone().ok_or(sqlx::Error::RowNotFound)?;

        // After a failover since the lookup, this commit would prove nothing.
        let mut connection = connect(options).await?;
        if reach(&mut connection, &origin).await? == Reach::Nothing {
            return Err(sqlx::Error::RowNotFound);
        }

        begin(&mut connection).await?;
        let touch =
            query("UPDATE zklock_fence SET updated_at = updated_at + INTERVAL 1 SECOND WHERE path = ?");
        let touched = touch.bind(row.key.as_bytes()).execute(&mut connection).await?;
        if touched.rows_affected() == 1 { Ok(Some(connection)) } else { Err(sqlx::Error::RowNotFound) }
    }

    async fn begin_proof_of_record(
        connection: &mut MySqlConnection,
        _: &str,
        once: &Once,
    ) -> sqlx::Result<()> {
        const TOUCH: &str = "UPDATE zklock_once SET created_at = created_at + INTERVAL ? SECOND \
                             WHERE template = ? AND once_key = COALESCE(CAST(? AS BINARY), X'')";

        begin(connection).await?;

        // Both changes are replicated, and together they leave the record as it was.
        for seconds in [1_i32, -1] {
            let touch = query(TOUCH).bind(seconds).bind(once.template.as_bytes()).bind(once.key.as_bytes());
            if touch.execute(&mut *connection).await?.rows_affected() != 1 {
                return Err(sqlx::Error::RowNotFound);
            }
        }
        Ok(())
    }

    async fn commit_proof(mut connection: MySqlConnection, options: &Options<Self>, limit: Duration) -> bool {
        let Ok(Ok(origin)) = timeout(limit, identify(&mut connection)).await else { return false };
        if let Ok(Ok(_)) = timeout(limit, raw_sql("COMMIT").execute(&mut connection)).await {
            let _ = timeout(limit, connection.close()).await;
            return true;
        }

        drop(connection);
        let _ = timeout(limit, kill(options, &origin)).await;
        false
    }
}

async fn begin(connection: &mut MySqlConnection) -> sqlx::Result<()> {
    // With `binlog_format = STATEMENT`, InnoDB accepts no write at READ COMMITTED.
    raw_sql("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ").execute(&mut *connection).await?;
    raw_sql("START TRANSACTION").execute(connection).await.map(drop)
}

async fn identify(connection: &mut MySqlConnection) -> sqlx::Result<ServerInfo> {
    let asked = Tick::now();
    let rows = raw_sql(IDENTIFY).fetch_all(connection).await?;
    ServerInfo::read(rows.first().ok_or(sqlx::Error::RowNotFound)?, asked)
}

/// Ends the connection that `origin` describes, unless its id could name another client.
async fn kill(options: &Options<MySql>, origin: &ServerInfo) -> sqlx::Result<()> {
    let mut connection = connect(options).await?;
    if reach(&mut connection, origin).await? == Reach::Connection {
        raw_sql(AssertSqlSafe(format!("KILL {}", origin.connection))).execute(&mut connection).await?;
    }
    connection.close().await
}
