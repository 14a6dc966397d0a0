//! Tests of calls that panic, or that move to another thread.

use std::sync::Arc;

use tokio::runtime::Builder;
use zklock_fixtures::{
    Outcome, pause,
    shop::{Then, any_store},
    soon,
};

use super::{Shop, orders::write};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g05_a_panic_rolls_back_and_releases() -> Outcome {
    let store = any_store().await?;
    let shop = Arc::new(Shop::open(&store, 1).await?);
    let other = shop.beside(&store).await?;
    let call = tokio::spawn({
        let shop = shop.clone();
        async move { write(&shop, 1, Then::Panic).await }
    });
    assert!(soon("the panic", call).await.is_err_and(|error| error.is_panic()));
    soon("the next call", write(&other, 2, Then::Return)).await?;
    assert!(!shop.is_written(1).await?);
    shop.is_clean().await
}

/// A call starts on one thread and moves to another thread with a different runtime, where it
/// commits and releases.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g05_a_call_that_moves_to_another_thread_commits_and_releases() -> Outcome {
    let shop = Arc::new(Shop::open(&any_store().await?, 1).await?);
    let (at, mut paused) = pause();
    let mut call = Box::pin({
        let shop = shop.clone();
        async move { write(&shop, 1, Then::Pause(at)).await }
    });
    tokio::select! {
        result = &mut call => return Err(format!("it did not pause: {result:?}").into()),
        reached = paused.reached() => reached?,
    }
    paused.go_on();
    let thread = std::thread::spawn(move || {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(soon("the call", call)).map_err(zklock_fixtures::Failure::from)
    });
    tokio::task::spawn_blocking(move || thread.join()).await?.map_err(|_| "the thread panicked")??;
    assert!(shop.is_written(1).await?);
    shop.is_clean().await
}

zklock_fixtures::also_with_locks_in_database! {
    g05_a_panic_rolls_back_and_releases
    g05_a_call_that_moves_to_another_thread_commits_and_releases
}
