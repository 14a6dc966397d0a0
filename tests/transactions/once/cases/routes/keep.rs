//! `keep` counts from the moment when the result is stored.

use std::time::Duration;

use futures_util::future::try_join_all;
use zklock_fixtures::Outcome;

use super::service::{Body, DATABASE, Request, Route, Service, Store};

/// Returns a condition for the records that expire at least `seconds` after their creation.
fn lasts_for(seconds: u32) -> String {
    match DATABASE {
        "PostgreSQL" => format!("expires_at >= created_at + interval '{seconds} seconds'"),
        "MySQL" => format!("expires_at >= created_at + INTERVAL {seconds} SECOND"),
        _ => format!("expires_at >= created_at + {seconds}000"),
    }
}

#[tokio::test]
async fn g14_the_time_of_the_body_does_not_count_towards_keep() -> Outcome {
    // MySQL has a separate statement for a large result.
    let large = "x".repeat(300_000);
    let small = Route::all(Store::Database).map(|route| (route, ""));
    let calls = small.chain([(Route::Own, &*large)]).map(async |(route, result)| {
        let service = Service::start(Store::Database).await?;
        // The pause exceeds the two seconds by which MySQL may round `expires_at` up.
        let body = Body { pause: Duration::from_millis(3100), result, ..Body::default() };
        service.pay(route, Request::new("key").with(body)).await?;

        let condition = format!("{} AND NOT {}", lasts_for(3603), lasts_for(7200));
        assert_eq!(service.count(&format!("zklock_once WHERE {condition}")).await?, 1, "{route:?}");
        service.stop().await;
        Outcome::Ok(())
    });
    try_join_all(calls).await.map(drop)
}

/// A body can commit its record early, for example with DDL on MySQL. No sweep and no repeat may then delete it.
#[tokio::test]
async fn g14_a_record_has_no_expiry_while_its_body_runs() -> Outcome {
    let service = Service::start(Store::Database).await?;
    service.run("CREATE TABLE permanent (amount INTEGER)").await?;

    let statement = Some("INSERT INTO permanent SELECT 1 FROM zklock_once WHERE expires_at IS NULL");
    for (route, calls) in Route::all(Store::Database).zip(1..) {
        let key = format!("{route:?}");
        service.pay(route, Request::new(&key).with(Body { statement, ..Body::default() })).await?;
        assert_eq!(service.count("permanent").await?, calls, "{route:?}");
    }
    Ok(())
}
