//! Tests on a database whose round trip is longer than the limit for a running statement.

use std::time::Duration;

use zklock::Error;
use zklock_fixtures::{Outcome, Problem};
use zklock_testkit::{Direction, Request};

use super::shop::{Form, Shop, Then};

async fn distant_shop() -> Outcome<Shop> {
    let shop = Shop::open().await?;
    shop.own_once(1, Then::Succeed).await?;
    shop.proxy.delay(Duration::from_millis(150), Direction::Both);
    Ok(shop)
}

#[tokio::test]
async fn a_slow_rollback_opens_no_connection() -> Outcome {
    let shop = distant_shop().await?;
    let connections = shop.proxy.accepted();

    assert!(matches!(shop.own(2, Then::Decline).await, Err(Problem::Own(_))));
    assert!(matches!(shop.own_once(2, Then::Decline).await, Err(Problem::Own(_))));
    shop.own_once(1, Then::Decline).await?;

    assert_eq!(shop.proxy.accepted(), connections);
    Ok(())
}

#[tokio::test]
async fn g06_a_slow_rollback_is_confirmed_after_an_overrun() -> Outcome {
    let shop = Shop { timeout: Duration::from_secs(5), ..distant_shop().await? };

    let own = shop.own(2, Then::Hang).await;
    let mut outer = shop.pool.begin().await?;
    let joined = shop.call(Form::Joined, &mut outer, 2, Then::Hang).await;
    outer.commit().await?;

    for result in [own, joined] {
        assert!(matches!(result, Err(Problem::Lock(Error::Overrun { rolled_back: true, .. }))), "{result:?}");
    }
    assert!(!shop.has(2).await?);
    Ok(())
}

#[tokio::test]
async fn g12_a_slow_lookup_finds_a_commit() -> Outcome {
    let shop = distant_shop().await?;
    let reply = shop.proxy.swallow_reply(Request::Commit, 1);

    shop.own(2, Then::Succeed).await?;
    assert!(reply.has_fired() && shop.has(2).await?);
    Ok(())
}
