//! Tests of calls that cannot get a lock or a connection. Each must fail with the right error
//! within its time limit, and leave nothing behind.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use zklock::{Error, sqlx::pool::PoolOptions};
use zklock_fixtures::{
    Outcome, Problem, are_locks_in_database, queued,
    shop::{Then, ToBuilder as _, any_store},
    soon,
};
use zklock_testkit::{Direction, Proxy};

use super::{
    Connection, Database, Shop,
    orders::{write, write_impatiently},
};

#[tokio::test]
async fn g13_a_wait_ends_although_the_server_is_silent() -> Outcome {
    without_a_server(|proxy| proxy.black_hole(Direction::Both)).await
}

/// The server receives and executes the request, but its reply never arrives.
#[tokio::test]
async fn g13_a_wait_ends_although_no_reply_arrives() -> Outcome {
    without_a_server(|proxy| proxy.black_hole(Direction::ToClient)).await
}

#[tokio::test]
async fn g13_a_wait_ends_although_the_server_is_down() -> Outcome {
    without_a_server(|proxy| {
        proxy.refuse();
        proxy.cut();
    })
    .await
}

async fn without_a_server(fault: impl Fn(&Proxy)) -> Outcome {
    let store = any_store().await?;
    let (shop, links) = Shop::linked(&store, |locks| locks.session_timeout(Duration::from_mins(1))).await?;
    let proxy = &links.lock_server;
    soon("a call", write(&shop, 1, Then::Return)).await?;
    fault(proxy);
    if are_locks_in_database() {
        // The lock store and the database are the same server, so both connections fail.
        fault(&links.database);
    }
    let asked = Instant::now();
    let result = soon("an answer", write_impatiently(&shop, 2)).await;
    let took = asked.elapsed();
    let Err(Problem::Lock(error @ Error::Unavailable { .. })) = result else { panic!("{result:?}") };
    assert!(took >= Duration::from_secs(2), "{took:?}");
    assert!(error.to_string().contains(&proxy.addr().to_string()), "{error}");
    assert!(error.is_retryable());
    proxy.heal()?;
    links.database.heal()?;
    // The failed call's request may reach the server now. It must not block later calls.
    soon("a later call", write(&shop, 3, Then::Return)).await?;
    shop.is_clean().await?;
    assert!(!shop.is_written(2).await?);
    Ok(())
}

/// The lock is granted, but the pool has no free connection.
#[tokio::test]
async fn g13_an_exhausted_pool_fails_the_call_and_releases_the_lock() -> Outcome {
    let store = any_store().await?;
    let shop = Arc::new(Shop::open(&store, 1).await?);
    let only = shop.pool.acquire().await?;
    // The call waits for a connection until its hold limit, because its `wait` is no longer than that.
    let limit = Duration::from_secs(6);
    let lock = shop.locks.mutex("/orders").wait(limit / 2).timeout(limit);
    let result = soon("the limit", lock.transaction(async |_: &mut Connection| Ok::<_, Problem>(()))).await;
    assert!(matches!(result, Err(Problem::Lock(Error::Database { .. }))), "{result:?}");
    queued(&shop.locks, "/orders", 0).await?;
    // If the pool's timeout is shorter than the hold limit, the pool's timeout ends the call.
    let pool = PoolOptions::<Database>::new().max_connections(1).acquire_timeout(Duration::from_secs(6));
    let pool = pool.connect_lazy_with(shop.options());
    let other = store.locks(&shop.url).pool(pool.clone()).connect().await?;
    let other = Shop::new(other, pool, shop.options());
    let taken = other.pool.acquire().await?;
    let result = soon("the pool's own limit", write(&other, 2, Then::Return)).await;
    assert!(matches!(result, Err(Problem::Lock(Error::Database { .. }))), "{result:?}");
    queued(&shop.locks, "/orders", 0).await?;
    drop((only, taken));
    for shop in [&*shop, &other] {
        shop.is_clean().await?;
    }
    assert!(!shop.is_written(1).await? && !shop.is_written(2).await?);
    Ok(())
}

zklock_fixtures::also_with_locks_in_database! {
    g13_a_wait_ends_although_the_server_is_silent
    g13_a_wait_ends_although_no_reply_arrives
    g13_a_wait_ends_although_the_server_is_down
    g13_an_exhausted_pool_fails_the_call_and_releases_the_lock
}
