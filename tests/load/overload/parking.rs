//! Calls that wait for a slot of their pool before they ask for their locks.

use std::{pin::pin, time::Duration};

use futures_util::{FutureExt as _, poll};
use tokio::task::JoinSet;
use zklock::{
    Error, Locks,
    sqlx::{PgConnection, Postgres, pool::PoolConnection, postgres::PgPoolOptions},
};
use zklock_fixtures::{Outcome, PATIENCE, empty, hosted::in_memory, soon, until};

/// A pool of one connection, which is in use, and three holders that occupy its slots.
struct Full {
    locks: Locks,
    only_connection: Option<PoolConnection<Postgres>>,
    holders: JoinSet<Result<u64, Error>>,
    _owner: empty::Owner,
}

impl Full {
    async fn new() -> Outcome<Self> {
        let (url, owner) = empty::postgres().await?;
        let pool = PgPoolOptions::new().max_connections(1).acquire_timeout(PATIENCE).connect(&url).await?;
        let locks = in_memory(&pool).await?;
        let only_connection = Some(pool.acquire().await?);

        let mut holders = JoinSet::new();
        for id in 0..3 {
            let locks = locks.clone();
            holders.spawn(async move { touch(&locks, &format!("/holders/{id}")).await });
        }
        until("three holders", async || locks.snapshot().held.len() == 3).await?;
        Ok(Self { locks, only_connection, holders, _owner: owner })
    }
}

/// Returns a number that grows with each transaction.
async fn touch(locks: &Locks, path: &str) -> Result<u64, Error> {
    let body = async |tx: &mut PgConnection| {
        let id: i64 = sqlx::query_scalar("SELECT txid_current()").fetch_one(tx).await.unwrap();
        Ok(id.unsigned_abs())
    };
    locks.mutex(path).transaction(body).await
}

#[tokio::test(flavor = "multi_thread")]
async fn g09_parked_calls_get_their_lock_in_the_order_of_their_arrival() -> Outcome {
    let mut full = Full::new().await?;
    let mut calls = Vec::new();
    for _ in 0..100 {
        let locks = full.locks.clone();
        let mut call = Box::pin(async move { touch(&locks, "/a").await });
        assert!(poll!(&mut call).is_pending());
        calls.push(tokio::spawn(call));
    }
    assert_eq!(full.locks.inspect("/a").await?.len(), 0);

    full.only_connection = None;
    let mut order = Vec::new();
    for call in calls {
        order.push(call.await??);
    }
    assert!(order.is_sorted(), "{order:?}");
    Ok(())
}

#[tokio::test]
async fn g13_a_parked_call_gives_up_without_its_lock() -> Outcome {
    let full = Full::new().await?;
    let brief = Duration::from_millis(50);
    let lock = full.locks.mutex("/a").wait(brief).timeout(brief);

    let error =
        soon("the end of `wait`", lock.transaction(async |_: &mut PgConnection| Ok::<_, Error>(()))).await;
    let error = error.unwrap_err();
    assert!(matches!(error, Error::Overloaded { .. }) && error.is_retryable(), "{error:?}");
    Ok(())
}

#[tokio::test]
async fn a_parked_call_with_a_zero_wait_still_gets_its_free_lock() -> Outcome {
    let mut full = Full::new().await?;
    let lock = full.locks.all(["/a", "/b"]).wait(Duration::ZERO);
    let mut call = pin!(lock.transaction(async |_: &mut PgConnection| Ok::<_, Error>(())));
    assert!(poll!(&mut call).is_pending());

    full.only_connection = None;
    Ok(call.await?)
}

#[tokio::test]
async fn an_inner_call_goes_before_the_parked_calls() -> Outcome {
    let mut full = Full::new().await?;
    let outer = full.locks.mutex("/outer").acquire().await?;
    let mut new = pin!(touch(&full.locks, "/new"));
    let mut inner = pin!(outer.run(touch(&full.locks, "/inner")));
    assert!(poll!(&mut new).is_pending() && poll!(&mut inner).is_pending());

    full.only_connection = None;
    let (new, inner) = tokio::join!(new, inner);
    assert!(inner?? < new?);
    Ok(())
}

#[tokio::test]
async fn parked_calls_that_are_no_longer_polled_block_no_others() -> Outcome {
    let mut full = Full::new().await?;
    let paths = ["/a", "/b", "/c", "/d", "/d"];
    let mut forgotten: Vec<_> = paths.iter().map(|path| Box::pin(touch(&full.locks, path))).collect();
    assert!(forgotten.iter_mut().all(|call| call.now_or_never().is_none()));

    full.only_connection = None;
    soon("a later call", touch(&full.locks, "/d")).await?;
    Ok(())
}

#[tokio::test]
async fn a_shutdown_lets_a_parked_call_finish_and_refuses_a_new_one() -> Outcome {
    let mut full = Full::new().await?;
    let mut parked = pin!(touch(&full.locks, "/a"));
    let mut shutdown = pin!(full.locks.shutdown(PATIENCE));
    assert!(poll!(&mut parked).is_pending() && poll!(&mut shutdown).is_pending());
    assert!(matches!(touch(&full.locks, "/b").now_or_never(), Some(Err(Error::Closed { .. }))));

    full.only_connection = None;
    while full.holders.join_next().await.is_some() {}
    assert!(poll!(&mut shutdown).is_pending());

    let (parked, is_complete) = tokio::join!(parked, shutdown);
    assert!(parked.is_ok() && is_complete, "{parked:?}");
    Ok(())
}

#[tokio::test]
async fn closing_ends_a_parked_call() -> Outcome {
    let full = Full::new().await?;
    let (parked, ()) = tokio::join!(biased; touch(&full.locks, "/a"), full.locks.close());
    assert!(matches!(parked, Err(Error::Closed { .. })), "{parked:?}");
    Ok(())
}
