//! Tests of servers that are down, silent or refuse access. Each call must fail within its time
//! limit, with an error that names the server, and leave nothing behind.

use std::time::{Duration, Instant};

use zklock::{Acl, Error, Locks, sqlx};
use zklock_fixtures::{
    Outcome, Problem, SOON, TryUntilAnswered, chroot,
    lock_server::{Server, on_each_server},
    patient, queued,
    shop::{Then, any_store},
    soon, until,
};
use zklock_testkit::{Direction, Proxy, ZooKeeper};

use crate::{
    mariadb,
    postgres::{self, Shop},
};

#[tokio::test]
async fn g13_connecting_is_bounded_by_its_own_limit() -> Outcome {
    on_each_server(connecting).await
}

async fn connecting(server: Server) -> Outcome {
    let url = server.create_store().await?;
    let proxy = Proxy::start(&url).await?;
    let locks = || {
        let locks = patient(&proxy.url(&url)).session_timeout(Duration::from_mins(1));
        locks.connect_timeout(Duration::from_millis(700))
    };
    for silent in [true, false] {
        if silent {
            proxy.black_hole(Direction::Both);
        } else {
            proxy.refuse();
        }
        let asked = Instant::now();
        let error = soon("an answer", locks().connect()).await.expect_err("there is no server");
        let took = asked.elapsed();
        // zklock does not retry when a database refuses the connection. It reports the reason at
        // once.
        let is_reported_early =
            !silent && server != Server::ZooKeeper && error.to_string().contains("refused");
        assert!(took >= Duration::from_millis(700) || is_reported_early, "{took:?}: {error}");
        // Without its own limit, `connect` would wait for the default of ten seconds.
        assert!(
            matches!(error, Error::Unavailable { waited, .. } if waited < Duration::from_secs(10)),
            "{error:?}"
        );
        assert!(error.to_string().contains(&proxy.addr().to_string()), "{error}");
        proxy.heal()?;
    }
    soon("a connection", locks().connect_timeout(SOON).connect()).await?.close().await;
    Ok(())
}

#[tokio::test]
async fn g13_a_missing_permission_or_a_wrong_password_is_named() -> Outcome {
    let chroot = chroot().await?;
    let url = format!("{}/ours", chroot.url());
    let owner = patient(&url).auth("digest", "admin:secret").acl(Acl::Creator).connect().await?;
    let guard = soon("the lock", owner.mutex("/orders").acquire()).await?;
    let strangers = [
        ("without credentials", patient(&url)),
        ("with a wrong password", patient(&url).auth("digest", "admin:wrong").acl(Acl::Creator)),
        ("with an unknown scheme", patient(&url).auth("palm", "reading")),
    ];
    for (who, stranger) in strangers {
        let error = match soon("an answer", stranger.connect()).await {
            Ok(locks) => soon("an answer", locks.mutex("/orders").acquire()).await.map(drop),
            Err(error) => Err(error),
        }
        .expect_err(who);
        assert!(matches!(error, Error::Refused { .. }), "{who}: {error:?}");
        assert!(!error.is_retryable(), "waiting does not help");
        let message = error.to_string();
        assert!(
            message.contains("/ours") || message.contains("auth"),
            "neither the node nor the credentials are named {who}: {message}"
        );
    }
    queued(&owner, "/orders", 1).await?;
    guard.release().await?;
    Ok(())
}

#[tokio::test]
async fn g13_a_refusal_by_the_database_is_reported_and_frees_the_lock() -> Outcome {
    // The database does not exist.
    let shop = Shop::open(&any_store().await?, 1).await?;
    let nowhere = shop.options().database("no_such_database");
    let store = any_store().await?;
    let lost = Shop::over(&store, nowhere, shop.options(), 1).await?;
    let result = soon("an answer", postgres::orders::write(&lost, 1, Then::Return)).await;
    assert_database_error(&result, "no_such_database");
    queued(&lost.locks, "/orders", 0).await?;
    // The fence table is missing and the role may not create it. An operator must fix that, so the
    // error is not retryable.
    let role = "DO $$ BEGIN CREATE ROLE stranger LOGIN PASSWORD 'strange'; \
                EXCEPTION WHEN duplicate_object OR unique_violation THEN END $$; \
                REVOKE CREATE ON SCHEMA public FROM PUBLIC";
    sqlx::raw_sql(role).execute(&shop.pool).await?;
    let stranger = shop.options().username("stranger").password("strange");
    let lost = Shop::over(&store, stranger, shop.options(), 1).await?;
    let result = soon("an answer", postgres::orders::write(&lost, 1, Then::Return)).await;
    assert_table_is_missing(&result, "permission denied");
    queued(&lost.locks, "/orders", 0).await?;
    let direct = mariadb::Shop::database().await?;
    let shop = mariadb::Shop::over(&store, direct.clone(), direct.clone(), 1).await?;
    let user = "CREATE USER IF NOT EXISTS stranger IDENTIFIED BY 'strange'; \
                EXECUTE IMMEDIATE concat('GRANT SELECT, INSERT, UPDATE ON `', database(), '`.* TO stranger')";
    sqlx::raw_sql(user).execute(&shop.pool).await?;
    let stranger = direct.clone().username("stranger").password("strange");
    let lost = mariadb::Shop::over(&store, stranger, direct.clone(), 1).await?;
    let result = soon("an answer", mariadb::orders::write(&lost, 1, Then::Return)).await;
    assert_table_is_missing(&result, "denied");
    queued(&lost.locks, "/orders", 0).await?;
    // The password is wrong.
    let stranger = direct.clone().password("wrong");
    let lost = mariadb::Shop::over(&store, stranger, direct, 1).await?;
    let result = soon("an answer", mariadb::orders::write(&lost, 1, Then::Return)).await;
    assert_database_error(&result, "denied");
    queued(&lost.locks, "/orders", 0).await?;
    assert!(!lost.is_written(1).await?);
    Ok(())
}

fn assert_table_is_missing(result: &Result<(), Problem>, says: &str) {
    let Err(Problem::Lock(error @ Error::Config { .. })) = result else { panic!("{result:?}") };
    let message = error.to_string();
    assert!(message.contains(says) && message.contains("CREATE TABLE"), "{message}");
    assert!(!error.is_retryable());
}

fn assert_database_error(result: &Result<(), Problem>, says: &str) {
    let Err(Problem::Lock(error @ Error::Database { .. })) = result else { panic!("{result:?}") };
    assert!(error.to_string().contains(says), "{error}");
}

/// The server limits the number of connections for each client.
#[tokio::test]
async fn g13_a_connection_limit_is_reported_within_the_connect_timeout() -> Outcome {
    on_each_server(no_more_connections).await
}

const CONNECTIONS: usize = 3;

async fn no_more_connections(server: Server) -> Outcome {
    let store_url = server.create_store().await?;
    let (url, _zookeeper) = limited(server, &store_url).await?;
    let address =
        url.split('/').nth(2).and_then(|server| server.rsplit('@').next()).ok_or("the URL has no host")?;
    let mut connected: Vec<Locks> = Vec::new();
    // Retry, because the testkit's own queries briefly use connections too.
    until("all connections to be taken", async || {
        if connected.len() < CONNECTIONS {
            connected.extend(patient(&url).connect().await.ok());
        }
        connected.len() == CONNECTIONS
    })
    .await?;
    let one_more = patient(&url).connect_timeout(Duration::from_secs(1));
    let error = soon("an answer", one_more.connect()).await.expect_err("there are too many");
    assert!(matches!(error, Error::Unavailable { .. }), "{error:?}");
    assert!(error.to_string().contains(address), "{error}");

    // The existing connections keep working, and closing one makes room for a new client.
    let guard = soon("the lock", connected[0].mutex("/a").acquire()).await?;
    connected.swap_remove(1).close().await;
    until_the_connection_has_ended(server, &store_url).await?;
    let room = soon("a connection", patient(&url).connect_timeout(SOON).connect()).await?;
    assert!(room.mutex("/a").try_until_answered().await?.is_none());
    guard.release().await?;
    soon("the lock", room.mutex("/a").acquire()).await?.release().await?;
    Ok(())
}

/// Returns a URL that allows only [`CONNECTIONS`] connections. It leads to a dedicated ZooKeeper,
/// or to a limited account in the database `place`.
async fn limited(server: Server, store_url: &str) -> Outcome<(String, Option<ZooKeeper>)> {
    let name = account(store_url);
    let (user, create) = match server {
        Server::ZooKeeper => {
            let own = ZooKeeper::builder().max_client_connections(CONNECTIONS.try_into()?).start().await?;
            return Ok((own.url(), Some(own)));
        }
        Server::Postgres => (
            "postgres@",
            format!(
                "CREATE ROLE {name} LOGIN CONNECTION LIMIT {CONNECTIONS}; GRANT ALL ON SCHEMA public TO {name}"
            ),
        ),
        Server::MariaDb => (
            "root@",
            format!("CREATE USER {name} WITH MAX_USER_CONNECTIONS {CONNECTIONS}; GRANT ALL ON * TO {name}"),
        ),
    };
    server.sql(store_url, &create).await?;
    Ok((store_url.replace(user, &format!("{name}@")), None))
}

/// Waits until the database has noticed the closed connection. Connecting earlier would fail,
/// because zklock does not retry a refusal.
async fn until_the_connection_has_ended(server: Server, store_url: &str) -> Outcome {
    let connections = match server {
        Server::ZooKeeper => return Ok(()),
        Server::Postgres => "pg_stat_activity WHERE usename",
        Server::MariaDb => "information_schema.processlist WHERE user",
    };
    let count = format!("SELECT count(*) FROM {connections} = '{}'", account(store_url));
    until("the connection to end", async || {
        server.sql(store_url, &count).await.is_ok_and(|open| open.parse() == Ok(CONNECTIONS - 1))
    })
    .await
}

/// Returns the name of the limited account. Accounts are server-wide, so it is named after the
/// test's database.
fn account(store_url: &str) -> &str {
    store_url.rsplit('/').next().unwrap_or_default()
}

// The test of permissions is not listed, because it is specific to ZooKeeper.
zklock_fixtures::also_with_locks_in_database! {
    g13_connecting_is_bounded_by_its_own_limit
    g13_a_refusal_by_the_database_is_reported_and_frees_the_lock
    g13_a_connection_limit_is_reported_within_the_connect_timeout
}
