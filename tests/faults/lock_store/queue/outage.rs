//! A process reconnects whenever it could connect, and calls wait through short outages.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tokio::net::TcpListener;
use zklock::Error;
use zklock_fixtures::{
    Outcome, soon,
    store::{Store, at, running_redis},
    until,
};
use zklock_testkit::{Direction, Proxy};

/// One request fits into a quarter of the session timeout, but the four or more round trips of a
/// reconnect do not.
#[tokio::test]
async fn g13_a_slow_network_allows_a_reconnect() -> Outcome {
    let store = Store::redis().await?;
    let proxy = Proxy::start(&store.url).await?;
    let locks = at(&proxy.url(&store.url)).session_timeout(Duration::from_secs(4)).await?;
    proxy.delay(Duration::from_millis(250), Direction::ToClient);
    proxy.cut();
    drop(soon("the lock", locks.mutex("/job").acquire()).await?);
    Ok(())
}

/// If each attempt waited for the previous one to time out, the third would begin after the lease.
#[tokio::test]
async fn a_lock_survives_two_connections_that_get_no_answer() -> Outcome {
    let store = Store::redis().await?;
    let proxy = Proxy::start(&store.url).await?;
    let locks = at(&proxy.url(&store.url)).session_timeout(Duration::from_secs(20)).await?;
    let guard = locks.mutex("/held").acquire().await?;

    let silent = TcpListener::bind("127.0.0.1:0").await?;
    proxy.redirect(&silent.local_addr()?.to_string());
    proxy.cut();
    let mut unanswered = Vec::new();
    while unanswered.len() < 2 {
        unanswered.push(soon("an attempt to reconnect", silent.accept()).await?);
    }
    proxy.redirect(&store.url);

    drop(soon("the lock", locks.mutex("/job").acquire()).await?);
    assert!(guard.is_held());
    Ok(())
}

/// The server accepts each connection and its first heartbeat, and then rejects the reconciliation.
#[tokio::test]
async fn a_connection_that_fails_at_once_is_replaced_with_backoff() -> Outcome {
    let server = running_redis(&[]).await?;
    let proxy = Proxy::start(server.url()).await?;
    let _locks = at(&proxy.url(&server.url())).await?;
    let connections = || -> Option<u32> {
        let stats = server.command("INFO commandstats").ok()?;
        stats.split_once("cmdstat_hello:calls=")?.1.split(',').next()?.parse().ok()
    };
    let start = Instant::now();
    server.command("ACL SETUSER default -hexists")?;
    proxy.cut();
    until("eight reconnects", async || connections() > Some(8)).await?;
    assert!(start.elapsed() >= Duration::from_secs(2), "{:?}", start.elapsed());
    Ok(())
}

#[tokio::test]
async fn a_call_waits_while_redis_accepts_no_new_entries() -> Outcome {
    let server = running_redis(&[]).await?;
    let locks = at(&server.url()).await?;
    for setting in ["maxmemory", "min-replicas-to-write"] {
        server.command(&format!("CONFIG SET {setting} 1"))?;
        let patient = tokio::spawn(locks.mutex("/patient").acquire());
        assert!(locks.mutex("/job").wait(Duration::from_millis(500)).acquire().await.is_err());
        server.command(&format!("CONFIG SET {setting} 0"))?;
        soon("the lock", patient).await??.release().await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_reconnect_keeps_the_locks_while_memory_is_full() -> Outcome {
    let server = running_redis(&[]).await?;
    let locks = at(&server.url()).await?;
    let guard = locks.mutex("/job").acquire().await?;
    server.command("CONFIG SET maxmemory 1")?;
    server.command("CLIENT KILL TYPE pubsub")?;
    guard.release().await?;
    assert_eq!(server.command("EXISTS zklock:line")?, "0");
    Ok(())
}

#[tokio::test]
async fn g12_a_release_that_no_server_has_confirmed_is_an_error() -> Outcome {
    let release_during_outage = async |store: Store| {
        let proxy = Proxy::start(&store.url).await?;
        let locks = at(&proxy.url(&store.url)).session_timeout(Duration::from_secs(8)).await?;
        let guard = locks.mutex("/report").acquire().await?;
        proxy.refuse();
        proxy.cut();

        // On a slow machine, the lock can be lost before the release starts.
        let released = soon("the release", guard.release()).await;
        assert!(matches!(released, Err(Error::Unavailable { .. } | Error::Lost { .. })), "{released:?}");
        assert!(!released.is_err_and(|error| error.is_retryable()));

        proxy.heal()?;
        let other = at(&store.url).await?;
        Outcome::Ok(soon("the lock", other.mutex("/report").acquire()).await.map(drop)?)
    };

    let stores = [Store::postgres().await?, Store::mariadb().await?, Store::redis().await?];
    try_join_all(stores.map(release_during_outage)).await.map(drop)
}
