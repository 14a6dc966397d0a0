//! Stops a transaction, and finds out what became of it, from a connection of our own.

use std::time::Duration;

use sqlx::{
    AssertSqlSafe, ConnectOptions, Connection, MySqlConnection, Row as _, mysql::MySqlConnectOptions, query,
    raw_sql,
};

use super::{IDENTIFY, Mark, Origin, number};
use crate::{
    background::clock::Tick,
    transaction::{
        database::Verdict,
        fence::{Row, Stored},
    },
};

pub(super) async fn cancel(options: &MySqlConnectOptions, mark: &Mark) -> sqlx::Result<()> {
    let Some(origin) = mark.origin().clone() else { return Ok(()) };
    let mut connection = connect(options).await?;
    if seen_by(&mut connection, &origin).await? == Seen::Connection {
        raw_sql(AssertSqlSafe(format!("KILL QUERY {}", origin.connection))).execute(&mut connection).await?;
    }
    let _ = connection.close().await;
    Ok(())
}

pub(super) async fn stop(
    options: &MySqlConnectOptions,
    mark: &Mark,
    row: Option<&Row>,
) -> sqlx::Result<bool> {
    let mut connection = connect(options).await?;
    let origin = mark.origin().clone();
    let mut confirmed = false;
    let mut seen = Seen::Rows;
    if let Some(origin) = &origin {
        seen = seen_by(&mut connection, origin).await?;
        if seen == Seen::Connection {
            let killed = raw_sql(AssertSqlSafe(format!("KILL {}", origin.connection)));
            match killed.execute(&mut connection).await {
                // 1094: it was gone already.
                Err(error) if number(&error) != Some(1094) => return Err(error),
                _ => {}
            }
            // It is listed until all is undone, which may take a while after KILL has returned. One that is not
            // listed on its own server is over as well.
            confirmed = loop {
                match is_over(&mut connection, origin.connection).await? {
                    Some(false) => tokio::time::sleep(Duration::from_millis(2)).await,
                    over => break over.is_some(),
                }
            };
        }
    }
    if let (Some(row), false, Seen::Connection | Seen::Rows) = (row, confirmed, seen) {
        // The row is locked from the first statement to the end.
        let database = origin.and_then(|origin| origin.database);
        confirmed = locked(&mut connection, row, database.as_deref()).await?.is_some();
    }
    let _ = connection.close().await;
    Ok(confirmed)
}

pub(super) async fn resolve(
    options: &MySqlConnectOptions,
    mark: &Mark,
    row: &Row,
) -> sqlx::Result<Option<Verdict>> {
    let Some(origin) = mark.origin().clone() else { return Ok(None) };
    let mut connection = connect(options).await?;
    let stored = locked(&mut connection, row, origin.database.as_deref()).await?;
    let seen = seen_by(&mut connection, &origin).await?;
    // A row that is not found, as in another database, was not waited for either.
    let mut verdict = stored.map(|stored| row.verdict(&stored));
    if verdict == Some(Verdict::NotCommitted) && keeps_some(&mut connection).await? {
        verdict = Some(Verdict::Unknown);
    }
    let _ = connection.close().await;
    Ok(verdict.filter(|&verdict| verdict == Verdict::Committed || seen != Seen::Nothing))
}

/// A connection of our own, whatever the settings of the server are.
async fn connect(options: &MySqlConnectOptions) -> sqlx::Result<MySqlConnection> {
    let mut connection = options.connect().await?;
    raw_sql(
        "SET SESSION innodb_lock_wait_timeout = 5; SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
    )
    .execute(&mut connection)
    .await?;
    Ok(connection)
}

/// What another connection has to do with a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Seen {
    /// Its connection, by the number.
    Connection,
    /// What it does to rows. The number is that of somebody else: the server was started again since, or a proxy in between
    /// has numbers of its own, and takes `KILL` to mean those.
    Rows,
    /// Nothing: it is on another server, of a cluster, say. Rows are not locked there for those who write here, and what was
    /// committed here may arrive there later.
    Nothing,
}

async fn seen_by(connection: &mut MySqlConnection, origin: &Origin) -> sqlx::Result<Seen> {
    let own = Origin::read(&raw_sql(IDENTIFY).fetch_one(&mut *connection).await?, Tick::now())?;
    if own.server != origin.server {
        return Ok(Seen::Nothing);
    }
    // A proxy answers this by itself if it is asked in just these words.
    let told = raw_sql("SELECT CONNECTION_ID()").fetch_one(&mut *connection).await?;
    if told.try_get::<u64, _>(0)? != own.connection {
        return Ok(Seen::Rows);
    }
    if own.started() == origin.started() && own.short_id > origin.short_id {
        return Ok(Seen::Connection);
    }
    // It was started again, or its count of short ids has run over.
    let row = raw_sql("SHOW GLOBAL STATUS LIKE 'Uptime'").fetch_one(connection).await?;
    let seconds = row.try_get::<String, _>(1)?.parse().unwrap_or(0);
    // It counts the changes of the second, so that it may be one ahead.
    let is_same = Duration::from_secs(seconds) >= origin.since.elapsed() + Duration::from_secs(1);
    Ok(if is_same { Seen::Connection } else { Seen::Rows })
}

/// Whether all that was done on a connection has been undone, or committed. `None` where the server does not say.
///
/// MySQL takes a connection out of the list at once, and goes on undoing. There is a second list, from 8.0.22 on, which has
/// it to the end, and is empty where the server keeps no such records.
async fn is_over(connection: &mut MySqlConnection, id: u64) -> sqlx::Result<Option<bool>> {
    let text = format!(
        "SELECT 1 /*!50700 - 1 */ /*!80022 + @@performance_schema */, \
         (SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE ID = {id}) \
         /*!80022 + (SELECT COUNT(*) FROM performance_schema.processlist WHERE ID = {id}) */"
    );
    let row = raw_sql(AssertSqlSafe(text)).fetch_one(connection).await?;
    let (says, listed): (i64, i64) = (row.try_get_unchecked(0)?, row.try_get_unchecked(1)?);
    Ok(if listed > 0 { Some(false) } else { (says > 0).then_some(true) })
}

/// Whether there are tables without transactions: what they got stands after a rollback, and nobody can be asked any more
/// whether they got something.
async fn keeps_some(connection: &mut MySqlConnection) -> sqlx::Result<bool> {
    let text = "SELECT 1 FROM information_schema.TABLES WHERE TABLE_TYPE = 'BASE TABLE' \
                AND ENGINE IN (SELECT ENGINE FROM information_schema.ENGINES WHERE TRANSACTIONS <> 'YES') \
                AND TABLE_SCHEMA NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema') LIMIT 1";
    Ok(raw_sql(text).fetch_optional(connection).await?.is_some())
}

/// The row, when nobody's transaction has it any more.
async fn locked(
    connection: &mut MySqlConnection,
    row: &Row,
    database: Option<&str>,
) -> sqlx::Result<Option<Stored>> {
    query(
        "SELECT ensemble, token, attempt, writer FROM zklock_fence \
         WHERE path = ? AND (? IS NULL OR DATABASE() = ?) FOR UPDATE",
    )
    .bind(row.key.as_bytes())
    .bind(database)
    .bind(database)
    .fetch_optional(connection)
    .await?
    .as_ref()
    .map(Stored::read)
    .transpose()
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    };

    use sqlx::MySql;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
    };
    use uuid::Uuid;

    use super::*;
    use crate::transaction::database::Driver;

    /// Passes everything on, but has numbers of its own for connections, as `ProxySQL` does. Returns its port, and whether
    /// somebody was killed by way of it.
    async fn proxy(server: u16) -> (u16, Arc<AtomicBool>) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let killed = Arc::new(AtomicBool::new(false));
        let kills = killed.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let server = TcpStream::connect(("127.0.0.1", server)).await.unwrap();
                tokio::spawn(pass_on(client, server, kills.clone()));
            }
        });
        (port, killed)
    }

    async fn pass_on(mut client: TcpStream, mut server: TcpStream, kills: Arc<AtomicBool>) {
        let (mut asked, mut answered) = ([0; 8192], [0; 8192]);
        let mut is_asked = false;
        loop {
            tokio::select! {
                Ok(length @ 1..) = client.read(&mut asked) => {
                    let text = &asked[..length];
                    is_asked = text.ends_with(b"\x03SELECT CONNECTION_ID()");
                    kills.fetch_or(text.windows(5).any(|text| text == b"KILL "), Ordering::SeqCst);
                    server.write_all(text).await.unwrap();
                }
                Ok(length @ 1..) = server.read(&mut answered) => {
                    let answer = &mut answered[..length];
                    if let (true, Some(digit)) = (is_asked, answer.iter_mut().rfind(|byte| byte.is_ascii_digit())) {
                        *digit = if *digit == b'9' { b'8' } else { *digit + 1 };
                    }
                    client.write_all(answer).await.unwrap();
                }
                else => return,
            }
        }
    }

    #[tokio::test]
    async fn nobody_is_killed_where_a_proxy_has_numbers_of_its_own() {
        let server = zklock_testkit::MariaDb::shared().await.unwrap();
        let options: MySqlConnectOptions = server.create_database("numbers").await.unwrap().parse().unwrap();
        let (port, killed) = proxy(options.get_port()).await;
        for (options, is_killed) in [(options.clone().port(port), false), (options, true)] {
            let mark = MySql::mark(Uuid::new_v4(), std::sync::Arc::new(|| true));
            let mut connection = options.connect().await.unwrap();
            MySql::identify(&mut connection, &mark).await.unwrap();
            MySql::cancel(&options, &mark).await.unwrap();
            assert_eq!(MySql::stop(&options, &mark, None).await.unwrap(), is_killed);
            assert_eq!(connection.ping().await.is_err(), is_killed);
        }
        assert!(!killed.load(Ordering::SeqCst));
    }

    async fn identified(options: &MySqlConnectOptions) -> (MySqlConnection, Mark) {
        let mark = MySql::mark(Uuid::new_v4(), Arc::new(|| true));
        let mut connection = options.connect().await.unwrap();
        // As on a server that is at work.
        raw_sql("DO BENCHMARK(100, UUID_SHORT())").execute(&mut connection).await.unwrap();
        MySql::identify(&mut connection, &mark).await.unwrap();
        (connection, mark)
    }

    #[tokio::test]
    async fn who_has_the_same_number_after_a_quick_restart_is_not_killed() {
        let server = zklock_testkit::MariaDb::start().await.unwrap();
        let options: MySqlConnectOptions = server.url().parse().unwrap();
        for _ in 0..10 {
            options.connect().await.unwrap().close().await.unwrap();
        }
        let (_, mark) = identified(&options).await;
        let number = mark.origin().as_ref().unwrap().connection;
        server.restart().await.unwrap();
        let mut stranger = loop {
            let mut next = options.connect().await.unwrap();
            let own: u64 = raw_sql("SELECT CONNECTION_ID()").fetch_one(&mut next).await.unwrap().get(0);
            assert!(own <= number, "nobody got the number {number}");
            if own == number {
                break next;
            }
        };
        MySql::stop(&options, &mark, None).await.unwrap();
        stranger.ping().await.unwrap();
    }

    #[tokio::test]
    async fn a_connection_is_killed_though_the_short_ids_have_run_over() {
        let server = zklock_testkit::MariaDb::shared().await.unwrap();
        let options: MySqlConnectOptions = server.url().parse().unwrap();
        let is_old = async || {
            let told = server.sql(&server.url(), "SHOW GLOBAL STATUS LIKE 'Uptime'").await.unwrap();
            told.rsplit('\t').next().unwrap().parse::<u64>().unwrap() > 2
        };
        zklock_testkit::wait_until(Duration::from_mins(1), "an uptime of 3 s", is_old).await.unwrap();
        let (mut connection, mark) = identified(&options).await;
        mark.origin().as_mut().unwrap().short_id -= 1 << 24;
        assert!(MySql::stop(&options, &mark, None).await.unwrap());
        assert!(connection.ping().await.is_err());
    }
}
