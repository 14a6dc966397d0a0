//! Tests on a database whose round trip is longer than the limit for a running statement.

use std::time::Duration;

use zklock::{Error, Locks, zk_lock};
use zklock_fixtures::{
    Outcome, Problem, patient,
    shop::{LONG, Then},
    until,
};
use zklock_testkit::{Direction, Request};

use super::{
    Connection, Server, Shop,
    account::{Form, call_in, open_with_timeout, own, own_once},
    outer::in_transaction,
};

async fn distant_shop() -> Outcome<Shop> {
    let shop = open_with_timeout(LONG).await?;
    shop.proxy().delay(Duration::from_millis(150), Direction::Both);
    Ok(shop)
}

#[tokio::test]
async fn a_slow_rollback_opens_no_connection() -> Outcome {
    let shop = distant_shop().await?;

    // A stall of the machine can cost a connection too, so one clean round is enough.
    for _ in 0..4 {
        let connections = shop.proxy().accepted();
        assert!(matches!(own(&shop, 2, Then::Fail).await, Err(Problem::Own(_))));
        assert!(matches!(own_once(&shop, 2, Then::Fail).await, Err(Problem::Own(_))));
        own_once(&shop, -1, Then::Fail).await?;

        if shop.proxy().accepted() == connections {
            return Ok(());
        }
    }
    Err("every round has opened a connection".into())
}

#[tokio::test]
async fn g06_a_slow_rollback_is_confirmed_after_an_overrun() -> Outcome {
    let shop = Shop { timeout: Duration::from_secs(8), ..distant_shop().await? };
    let writes = shop.proxy().count("INSERT INTO orders");

    let own = own(&shop, 2, Then::Await).await;
    let join = async |tx: &mut Connection| Ok(call_in(&shop, Form::Joined, tx, 2, Then::Await).await);
    let joined = Box::pin(in_transaction(&shop, join)).await?;

    for result in [own, joined] {
        assert!(matches!(result, Err(Problem::Lock(Error::Overrun { rolled_back: true, .. }))), "{result:?}");
    }
    assert!(writes.seen() == 2 && !shop.is_written(2).await?);
    Ok(())
}

#[tokio::test]
async fn g12_a_slow_lookup_finds_a_commit() -> Outcome {
    let shop = distant_shop().await?;
    let reply = shop.proxy().swallow_reply(Request::Commit, 1);

    own(&shop, 2, Then::Return).await?;
    assert!(reply.has_fired() && shop.is_written(2).await?);
    Ok(())
}

/// The pool replies soon enough for an attempt at a transaction lock, but that attempt would outlast the `wait`.
#[tokio::test]
async fn a_short_wait_does_not_cost_each_call_its_connection() -> Outcome {
    #[zk_lock(path = "/account", wait = "100ms", timeout = LONG, locks = locks, transactional)]
    async fn pay(locks: &Locks, #[tx] _tx: &mut Connection) -> Result<(), Error> {
        Ok(())
    }

    let url = Server::shared().await?.create_database("short").await?;
    let shop = Shop::proxied(&url).await?;
    let locks = patient(&url).pool(shop.pool.clone()).await?;
    let pay_with_idle_connection = async || {
        until("an idle pool", async || shop.pool.num_idle() == shop.pool.size() as usize).await?;
        until("a payment", async || pay(&locks).await.is_ok()).await
    };
    pay_with_idle_connection().await?;
    shop.proxy().delay(Duration::from_millis(30), Direction::Both);
    pay_with_idle_connection().await?;

    let connections = shop.proxy().accepted();
    for _ in 0..3 {
        pay_with_idle_connection().await?;
    }
    assert_eq!(shop.proxy().accepted(), connections);
    Ok(())
}
