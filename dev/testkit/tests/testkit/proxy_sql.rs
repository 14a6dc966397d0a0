//! Tests the proxy's rules for SQL statements with a real client and real databases.

use std::time::Duration;

use sqlx::{Connection, Executor, MySqlConnection, PgConnection};
use tokio::time::timeout;
use zklock_testkit::{Error, MariaDb, Postgres, Proxy, wait_until};

const ENOUGH: Duration = Duration::from_secs(30);
const A_WHILE: Duration = Duration::from_millis(200);

/// Defines the same tests for each database.
macro_rules! situations {
    ($name:ident, $server:ty, $connection:ty, $insert:literal) => {
        mod $name {
            use super::*;

            #[tokio::test]
            async fn a_swallowed_commit_is_committed() -> Result<(), Error> {
                let (server, url, proxy, mut connection) = setup().await?;
                let lost = proxy.swallow_reply("COMMIT", 1);
                let mut transaction = connection.begin().await.expect("a transaction");
                sqlx::query($insert).bind(1).execute(&mut *transaction).await.expect("a row");
                assert!(!lost.has_fired());
                assert!(transaction.commit().await.is_err());
                lost.fired().await?;
                assert_eq!(server.sql(&url, "SELECT id FROM orders").await?, "1");
                Ok(())
            }

            #[tokio::test]
            async fn a_dropped_commit_is_not_committed() -> Result<(), Error> {
                let (server, url, proxy, mut connection) = setup().await?;
                let lost = proxy.drop_request("commit", 1);
                let mut transaction = connection.begin().await.expect("a transaction");
                sqlx::query($insert).bind(1).execute(&mut *transaction).await.expect("a row");
                assert!(transaction.commit().await.is_err());
                lost.fired().await?;
                assert_eq!(server.sql(&url, "SELECT id FROM orders").await?, "");
                Ok(())
            }

            /// The proxy runs on another thread, so only many rounds can show a wrong order.
            #[tokio::test]
            async fn a_rule_has_fired_before_the_client_sees_its_cut() -> Result<(), Error> {
                let (_, url, proxy, _) = setup().await?;
                for round in 0..200 {
                    let mut connection =
                        <$connection>::connect(&proxy.url(&url)).await.expect("a connection");
                    let cut =
                        if round % 2 == 0 { proxy.drop_request("", 1) } else { proxy.swallow_reply("", 1) };
                    assert!(connection.execute("SELECT 1").await.is_err());
                    assert!(cut.has_fired(), "round {round}");
                }
                Ok(())
            }

            #[tokio::test]
            async fn a_prepared_statement_is_known_when_executed() -> Result<(), Error> {
                let (server, url, proxy, mut connection) = setup().await?;
                sqlx::query($insert).bind(1).execute(&mut connection).await.expect("prepared and run");
                let lost = proxy.swallow_reply("INTO orders", 2);
                sqlx::query($insert).bind(2).execute(&mut connection).await.expect("the first from here");
                assert!(sqlx::query($insert).bind(3).execute(&mut connection).await.is_err());
                lost.fired().await?;
                assert_eq!(server.sql(&url, "SELECT id FROM orders ORDER BY id").await?, "1\n2\n3");
                Ok(())
            }

            #[tokio::test]
            async fn a_held_reply_arrives_when_released() -> Result<(), Error> {
                let (server, url, proxy, mut connection) = setup().await?;
                let held = proxy.hold_reply("INTO orders", 1);
                let insert = connection.execute("INSERT INTO orders VALUES (7)");
                tokio::pin!(insert);
                assert!(timeout(A_WHILE, &mut insert).await.is_err());
                held.fired().await?;
                assert_eq!(server.sql(&url, "SELECT id FROM orders").await?, "7");
                held.release();
                timeout(ENOUGH, insert).await.expect("in time").expect("the answer");
                Ok(())
            }

            #[tokio::test]
            async fn a_held_statement_is_not_run_yet() -> Result<(), Error> {
                let (server, url, proxy, mut connection) = setup().await?;
                let held = proxy.hold_request("INTO orders", 1);
                let insert = connection.execute("INSERT INTO orders VALUES (7)");
                tokio::pin!(insert);
                assert!(timeout(A_WHILE, &mut insert).await.is_err());
                held.fired().await?;
                assert_eq!(server.sql(&url, "SELECT id FROM orders").await?, "");
                held.release();
                timeout(ENOUGH, insert).await.expect("in time").expect("the answer");
                assert_eq!(server.sql(&url, "SELECT id FROM orders").await?, "7");
                Ok(())
            }

            #[tokio::test]
            async fn an_interrupted_message_runs_only_its_first_statements() -> Result<(), Error> {
                let (server, url, proxy, mut connection) = setup().await?;
                let rule = proxy.interrupt("INTO orders", 1, 3);
                let message = "BEGIN; INSERT INTO orders VALUES (1); COMMIT; INSERT INTO orders VALUES (2)";
                assert_cancelled(&connection.execute(message).await.unwrap_err());
                assert!(rule.has_fired());
                assert_eq!(server.sql(&url, "SELECT id FROM orders").await?, "1");
                Ok(())
            }

            #[tokio::test]
            async fn an_interrupted_prepared_statement_can_run_again() -> Result<(), Error> {
                let (server, url, proxy, mut connection) = setup().await?;
                proxy.interrupt("INTO orders", 1, 0);
                assert_cancelled(&sqlx::query($insert).bind(1).execute(&mut connection).await.unwrap_err());
                sqlx::query($insert).bind(2).execute(&mut connection).await.expect("a row");
                assert_eq!(server.sql(&url, "SELECT id FROM orders").await?, "2");
                assert_eq!(proxy.accepted(), 1);
                Ok(())
            }

            /// The proxy must still pair replies with requests after a reply that spans many
            /// packets.
            #[tokio::test]
            async fn the_right_reply_is_swallowed_after_a_long_one() -> Result<(), Error> {
                let (server, url, proxy, mut connection) = setup().await?;
                let values: Vec<_> = (0..700).map(|id| format!("({id})")).collect();
                server.sql(&url, &format!("INSERT INTO orders VALUES {}", values.join(", "))).await?;
                let lost = proxy.swallow_reply("DELETE", 1);
                let rows = connection.fetch_all("SELECT id FROM orders").await.expect("all rows");
                assert_eq!(rows.len(), 700);
                assert!(connection.execute("DELETE FROM orders").await.is_err());
                lost.fired().await?;
                assert_eq!(server.sql(&url, "SELECT count(*) FROM orders").await?, "0");
                Ok(())
            }

            async fn setup() -> Result<(&'static $server, String, Proxy, $connection), Error> {
                let server = <$server>::shared().await?;
                let url = server.create_database("proxy").await?;
                server.sql(&url, "CREATE TABLE orders (id int)").await?;
                let proxy = Proxy::start(&url).await?;
                let connection = <$connection>::connect(&proxy.url(&url)).await.expect("a connection");
                Ok((server, url, proxy, connection))
            }
        }
    };
}

#[tokio::test]
async fn a_truncated_message_runs_only_its_first_statements_and_never_ends() -> Result<(), Error> {
    let server = MariaDb::shared().await?;
    let url = server.create_database("proxy").await?;
    server.sql(&url, "CREATE TABLE orders (id int)").await?;
    let proxy = Proxy::start(&url).await?;
    let mut connection = MySqlConnection::connect(&proxy.url(&url)).await.expect("a connection");

    let rule = proxy.truncate("INTO orders", 1, 1);
    let mut reply = connection.execute("INSERT INTO orders VALUES (1); INSERT INTO orders VALUES (2)");
    let has_first = async || server.sql(&url, "SELECT id FROM orders").await.is_ok_and(|ids| ids == "1");
    tokio::select! {
        reply = &mut reply => panic!("the reply has ended with {reply:?}"),
        waited = wait_until(ENOUGH, "the first row", has_first) => waited?,
    }

    assert!(rule.has_fired());
    assert!(timeout(A_WHILE, reply).await.is_err());
    assert_eq!(server.sql(&url, "SELECT id FROM orders").await?, "1");
    Ok(())
}

fn assert_cancelled(error: &sqlx::Error) {
    let code = error.as_database_error().and_then(sqlx::error::DatabaseError::code);
    assert!(matches!(code.as_deref(), Some("57014" | "70100")), "{error}");
}

situations!(postgres, Postgres, PgConnection, "INSERT INTO orders VALUES ($1)");
situations!(mariadb, MariaDb, MySqlConnection, "INSERT INTO orders VALUES (?)");
