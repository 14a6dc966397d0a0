//! Databases that fall silent or die under a lock.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use zklock::{
    Error,
    sqlx::{self, ConnectOptions as _},
};
use zklock_testkit::{Direction, Proxy, Request};

use super::{
    Options,
    shop::{Shop, Then, via},
    start,
};
use crate::{
    store::{any_store, memory_or_database},
    support::{Outcome, Problem, are_locks_in_database, pause, queued, soon},
};

/// Before BEGIN, and in the body: the limit of the lock ends it, and the lock does not wait for the database for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g06_a_database_that_falls_silent_keeps_the_lock_no_longer_than_its_limit() -> Outcome {
    tokio::try_join!(falls_silent(false), falls_silent(true)).map(drop)
}

async fn falls_silent(in_the_body: bool) -> Outcome {
    let (shop, database) = Shop::behind(&any_store().await?, 1).await?;
    let shop = Arc::new(shop);
    let (at, mut paused) = pause();
    let spawned = |then| {
        let shop = shop.clone();
        tokio::spawn(async move { shop.write_briefly(1, then).await })
    };
    let asked = Instant::now();
    let call = if in_the_body {
        let call = spawned(Then::Pause(at));
        paused.reached().await?;
        database.black_hole(Direction::Both);
        call
    } else {
        database.black_hole(Direction::Both);
        spawned(Then::Return)
    };
    let result = soon("an answer", call).await?;
    let is_told = match &result {
        Err(Problem::Lock(Error::Overrun { .. })) => in_the_body,
        Err(Problem::Lock(Error::Database { .. })) => !in_the_body,
        _ => false,
    };
    assert!(is_told, "{result:?}");
    let next = soon("the lock", shop.locks.mutex("/orders").acquire()).await?;
    assert!(asked.elapsed() < Duration::from_secs(20), "{:?}", asked.elapsed());
    assert!(!shop.is_written(1).await?);
    next.release().await?;
    database.heal()?;
    shop.is_clean().await?;
    assert!(!shop.is_written(1).await?, "in_the_body: {in_the_body}");
    Ok(())
}

/// A pool that is too small looks the same, and needs another remedy.
#[tokio::test]
async fn g13_a_database_that_is_down_is_told_as_that() -> Outcome {
    let server = start().await?;
    let direct: Options = server.create_database("down").await?.parse()?;
    let shop = Shop::over(&memory_or_database(), direct.clone(), direct, 1).await?;
    server.kill()?;
    let error = if are_locks_in_database() {
        // The locks are down with it, so that only `wait` ends the call.
        let result = soon("an answer", shop.write_impatiently(1)).await;
        let Err(Problem::Lock(error @ Error::Unavailable { .. })) = result else { panic!("{result:?}") };
        error
    } else {
        let result = soon("an answer", shop.write_briefly(1, Then::Return)).await;
        let Err(Problem::Lock(error @ Error::Database { .. })) = result else { panic!("{result:?}") };
        error
    };
    let text = error.to_string();
    assert!(text.contains("refused") && !text.contains("pool"), "{text}");
    Ok(())
}

/// Killed with COMMIT before its door, or with its answer on the way: whatever is told, it is not told wrongly.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g12_a_database_that_dies_during_commit_is_told_honestly() -> Outcome {
    let server = start().await?;
    let direct: Options = server.create_database("dies").await?.parse()?;
    let mut connection = direct.connect().await?;
    sqlx::query("CREATE TABLE orders (id BIGINT NOT NULL PRIMARY KEY)").execute(&mut connection).await?;
    drop(connection);
    let proxy = Proxy::start(direct.to_url_lossy().as_str()).await?;
    let locks = &any_store().await?;
    let shop = Arc::new(Shop::over(locks, via(&direct, &proxy), direct.clone(), 1).await?);
    for (id, arrives) in [(1, false), (2, true)] {
        soon("a call", shop.write(10 + id, Then::Return)).await?;
        let rule = if arrives {
            proxy.hold_reply(Request::Commit, 1)
        } else {
            proxy.hold_request(Request::Commit, 1)
        };
        let call = tokio::spawn({
            let shop = shop.clone();
            async move { shop.write(id, Then::Return).await }
        });
        rule.fired().await?;
        server.kill()?;
        proxy.cut();
        let result = soon("an answer", call).await?;
        server.restart().await?;
        let is_written = shop.is_written(id).await?;
        match &result {
            Ok(()) => assert!(is_written),
            Err(Problem::Lock(Error::NotCommitted { .. })) => assert!(!is_written),
            Err(Problem::Lock(Error::CommitUnknown { .. })) => {}
            Err(problem) => panic!("{problem:?}"),
        }
        assert_eq!(is_written, arrives, "{result:?}");
        queued(&shop.locks, "/orders", 0).await?;
        shop.is_clean().await?;
    }
    Ok(())
}
