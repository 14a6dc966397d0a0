//! Runs a service that follows `docs/operating/checklist.md`, with the schema and the grants of that page.

mod deployment;
mod recipe;

use std::time::Duration;

use futures_util::future::try_join_all;
use sqlx::{PgConnection, postgres::PgPoolOptions};
use tokio::net::TcpStream;
use zklock::Locks;
use zklock_fixtures::{Outcome, PATIENCE, alone, empty, soon, until};
use zklock_testkit::{Direction, Proxy, Shutdown};

use self::deployment::Deployment;

const PAGE: &str = include_str!("../../../docs/operating/checklist.md");

/// Returns the page's blocks of code in one language.
fn blocks(language: &str) -> impl Iterator<Item = &'static str> {
    PAGE.split("```").filter_map(move |block| block.strip_prefix(language)?.strip_prefix('\n'))
}

/// A proxy that no longer passes anything stands for a NAT gateway that has dropped the idle connections.
#[tokio::test]
async fn idle_timeout_spares_a_call_the_connection_that_a_gateway_has_dropped() -> Outcome {
    let (url, _owner) = empty::postgres().await?;
    for idle_timeout in [None, Some(Duration::from_millis(100))] {
        let gateway = Proxy::start(&url).await?;
        let pool = PgPoolOptions::new().idle_timeout(idle_timeout).connect(&gateway.url(&url)).await?;
        let locks = Locks::builder("memory:").pool(pool.clone()).await?;
        let rest = u32::from(idle_timeout.is_none());
        until("a quiet pool", async || pool.size() == rest && pool.num_idle() == rest as usize).await?;

        gateway.black_hole(Direction::Both);
        pool.set_connect_options(url.parse()?);
        let lock = locks.mutex("/a").timeout(if rest == 0 { PATIENCE } else { Duration::from_millis(300) });
        let result = lock.transaction(async |_: &mut PgConnection| Ok::<_, zklock::Error>(())).await;
        assert_eq!(result.is_ok(), idle_timeout.is_some(), "{result:?}");
    }
    Ok(())
}

#[tokio::test]
async fn two_instances_keep_exact_sums_through_bad_requests_a_flood_a_restart_and_a_stop() -> Outcome {
    // The service installs handlers for signals.
    if !alone() {
        return Ok(());
    }
    let deployment = Deployment::open().await?;

    declines_bad_requests(&deployment).await?;
    assert_eq!(deployment.balances().await?, [990, 10]);

    pays_each_request_of_a_flood_once(&deployment).await?;
    assert_eq!(deployment.balances().await?, [930, 70]);

    invites_a_repeat_after_a_restart(&deployment).await?;
    assert_eq!(deployment.balances().await?, [900, 100]);

    finishes_a_running_request(&deployment).await?;
    assert_eq!(deployment.balances().await?, [800, 200]);
    Ok(())
}

async fn declines_bad_requests(deployment: &Deployment) -> Outcome {
    for (request, status, text) in [
        ("/first/1/2/10", 200, "990"),
        ("/first/1/2/11", 422, "key reused"),
        ("/negative/1/2/-5", 400, "u32"),
        ("/large/1/2/991", 422, "insufficient funds"),
        ("/no-payee/1/3/5", 422, "no such account"),
        ("/no-payer/3/1/5", 422, "no such account"),
        ("/same/1/1/5", 422, "must differ"),
    ] {
        let response = deployment.first.send_until_final(request).await?;
        assert!(response.status == status && response.body.contains(text), "{request}: {response:?}");
    }
    Ok(())
}

/// Sends each instance many requests for one path. Both get the same keys.
async fn pays_each_request_of_a_flood_once(deployment: &Deployment) -> Outcome {
    let clients = (0..60).map(async |number| {
        let request = format!("/flood-{number}/1/2/1");
        tokio::try_join!(
            deployment.first.send_until_final(&request),
            deployment.second.send_until_final(&request)
        )
    });

    for (first, second) in try_join_all(clients).await? {
        assert_eq!(first.status, 200, "{first:?}");
        assert_eq!(first.body, second.body);
    }
    Ok(())
}

/// Restarts the database between the withdrawal and the deposit of a transfer.
async fn invites_a_repeat_after_a_restart(deployment: &Deployment) -> Outcome {
    let _blocker = deployment.block_deposits().await?;
    let restart = async {
        deployment.until_a_deposit_waits().await?;
        Ok(deployment.server.restart_after(Shutdown::Fast).await?)
    };

    let (response, ()) = tokio::try_join!(deployment.first.send_until_final("/restart/1/2/30"), restart)?;
    assert_eq!(response.body, "900");
    Ok(())
}

async fn finishes_a_running_request(deployment: &Deployment) -> Outcome {
    let blocker = deployment.block_deposits().await?;
    let stop = async {
        deployment.until_a_deposit_waits().await?;
        deployment.second.locks.drain();
        let is_closed = async || TcpStream::connect(deployment.second.address).await.is_err();
        until("the listener to close", is_closed).await?;
        Ok(blocker.rollback().await?)
    };

    let (response, ()) = tokio::try_join!(deployment.second.send_until_final("/stop/1/2/100"), stop)?;
    assert_eq!(response.body, "800");
    soon("the pool to close", deployment.second.pool.close_event()).await;
    Ok(())
}
