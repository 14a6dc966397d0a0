//! Tests of calls that are dropped because their runtime shuts down.

use std::sync::Arc;

use tokio::runtime::{Builder, Runtime};
use zklock_fixtures::{
    Outcome, pause,
    shop::{AnyStore, Then, any_store, via},
    soon,
};
use zklock_testkit::{Proxy, Request};

use super::{Shop, orders::write};

/// Simulates another process: a shop on its own runtime, with a proxy in front of its database.
async fn elsewhere(shop: &Shop, store: &AnyStore) -> Outcome<(Runtime, Arc<Shop>, Proxy)> {
    let proxy = Proxy::start(&shop.url).await?;
    let (way, direct) = (via(&shop.options(), &proxy), shop.options());
    let store = store.clone();
    tokio::task::spawn_blocking(move || {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let shop = runtime.block_on(Shop::over(&store, way, direct, 1))?;
        Ok((runtime, Arc::new(shop), proxy))
    })
    .await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g05_a_runtime_shutdown_rolls_back_and_releases() -> Outcome {
    let store = any_store().await?;
    let shop = Shop::open(&store, 2).await?;
    let (runtime, ended, _proxy) = elsewhere(&shop, &store).await?;
    let (at, mut paused) = pause();
    let call = {
        let ended = ended.clone();
        runtime.spawn(async move { write(&ended, 1, Then::Pause(at)).await })
    };
    paused.reached().await?;
    runtime.shutdown_background();
    assert!(soon("the end of the call", call).await.is_err_and(|error| error.is_cancelled()));
    soon("the next call", write(&shop, 2, Then::Return)).await?;
    assert!(!shop.is_written(1).await?);
    shop.is_clean().await
}

/// Shuts the runtime down while COMMIT or its reply is in flight. A COMMIT that reached the server
/// counts, and the lock must stay held until the outcome is settled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g05_a_runtime_shutdown_during_commit_frees_the_lock() -> Outcome {
    let store = any_store().await?;
    let shop = Shop::open(&store, 2).await?;
    for (id, arrives) in [(1, true), (2, false)] {
        let (runtime, ended, proxy) = elsewhere(&shop, &store).await?;
        let rule = if arrives {
            proxy.hold_reply(Request::Commit, 1)
        } else {
            proxy.hold_request(Request::Commit, 1)
        };
        let call = {
            let ended = ended.clone();
            runtime.spawn(async move { write(&ended, id, Then::Return).await })
        };
        rule.fired().await?;
        runtime.shutdown_background();
        assert!(soon("the end of the call", call).await.is_err_and(|error| error.is_cancelled()));
        let next = soon("the lock", shop.locks.mutex("/orders").acquire()).await?;
        assert_eq!(shop.is_written(id).await?, arrives);
        next.release().await?;
        rule.release();
        shop.is_clean().await?;
        assert_eq!(shop.is_written(id).await?, arrives, "what came late did nothing");
    }
    Ok(())
}

zklock_fixtures::also_with_locks_in_database! {
    g05_a_runtime_shutdown_rolls_back_and_releases
    g05_a_runtime_shutdown_during_commit_frees_the_lock
}
