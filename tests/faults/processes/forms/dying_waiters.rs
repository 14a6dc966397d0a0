//! A process vanishes, dies or is paused around its brief wait in the database.

use std::time::Duration;

use sqlx::Pool;
use zklock_fixtures::{
    Outcome,
    child::Child,
    process::{DATABASE, MODE},
    soon,
};
use zklock_testkit::{Direction, Proxy, Request, Signal};

use super::{
    create,
    payer::{NAMED_LOCKS, NEVER_CAUGHT, Payer, ROUNDS, WAITERS, assert_no_named_lock, entries},
};

#[tokio::test(flavor = "multi_thread")]
async fn g08_a_host_that_vanishes_after_its_commit_leaves_no_named_lock() -> Outcome {
    let (url, _server) = create().await?;
    let (other, proxy) = (Payer::create(&url).await?, Proxy::start(&url).await?);
    let pool = Pool::connect(&proxy.url(&url)).await?;
    let holder = Payer::with(pool, |locks| locks.default_timeout(Duration::from_secs(8))).await?;
    let held = holder.hold([1, 1]).await?;
    assert!(other.count(NAMED_LOCKS).await? > 0, "the query must see the named lock of a holder");
    let commit = proxy.hold_reply(Request::Commit, 1);
    let call = tokio::spawn(held.release());
    commit.fired().await?;
    proxy.black_hole(Direction::Both);
    assert_no_named_lock(&other).await?;
    call.abort();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g08_a_killed_or_paused_waiter_does_not_block_the_path_for_its_session() -> Outcome {
    let (url, _server) = create().await?;
    let (holder, mut ids) = (Payer::create(&url).await?, ROUNDS);
    for signal in [Signal::Kill, Signal::Stop] {
        loop {
            let id = ids.next().ok_or(NEVER_CAUGHT)?;
            let mut child = Child::start("forms", &[(DATABASE, &url), (MODE, "waiter")])?;
            child.says("ready")?;
            let held = holder.hold([id, id]).await?;
            child.tell(&id.to_string())?;
            holder.waiter(id).await?;
            child.signal(signal)?;
            // A waiter that is still in the database cannot have reached the table.
            let is_caught = holder.count(WAITERS).await? > 0 || signal == Signal::Kill;
            held.release().await?;
            if !is_caught || holder.count(&entries(id)).await? > 0 {
                holder.until_none(WAITERS).await?;
                continue;
            }
            assert_eq!(soon("the next payment", holder.pay(id, None)).await?, 0);
            if signal == Signal::Stop {
                child.signal(Signal::Continue)?;
                let paid = child.says("paid")? == "true";
                assert_eq!(holder.pay(id, None).await?, 1 + i64::from(paid));
            }
            break;
        }
    }
    holder.payments().await.map(drop)
}
