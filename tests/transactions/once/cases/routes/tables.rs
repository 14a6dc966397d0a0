//! Every route creates a new `zklock_once`, and none replaces a dropped one.

use zklock::{fence_table_sql, once_table_sql, sqlx};
use zklock_fixtures::{Outcome, Problem};

use super::service::{
    Body, Connection, DATABASE, Database, Request, Route, Service, Store, original, refusal,
};

#[tokio::test]
async fn g14_no_route_replaces_a_dropped_table_that_any_route_has_used() -> Outcome {
    for store in Store::ALL {
        for first in Route::all(store) {
            let service = Service::start(store).await?;
            service.pay(first, Request::new("key")).await?;
            service.run("DROP TABLE zklock_once").await?;

            for next in Route::all(store) {
                let message = refusal(service.pay(next, Request::new("key")).await, (store, first, next));
                assert!(message.contains("has vanished"), "{store:?}, {first:?}, {next:?}: {message}");
            }
            assert_eq!(service.count("payments").await?, 1);

            // The message advises this for a table whose keys no longer matter.
            service.run(once_table_sql::<Database>()).await?;
            service.pay(first, Request::new("key")).await?;
            service.stop().await;
        }
    }
    Ok(())
}

#[tokio::test]
async fn g14_a_service_that_has_only_replayed_a_result_does_not_replace_the_table() -> Outcome {
    for route in Route::all(Store::Database) {
        let old = Service::start(Store::Database).await?;
        old.pay(route, Request::new("key")).await?;
        let service = Service::at(old.url.clone(), Store::Database).await?;
        service.pay(route, Request::new("key")).await?;
        service.run("DROP TABLE zklock_once").await?;

        let message = refusal(service.pay(route, Request::new("key")).await, route);
        assert!(message.contains("has vanished"), "{route:?}: {message}");
        old.stop().await;
        service.stop().await;
    }
    Ok(())
}

#[tokio::test]
async fn g14_a_second_pool_does_not_replace_the_table() -> Outcome {
    let service = Service::start(Store::Memory).await?;
    service.pay(Route::Closure, Request::new("key")).await?;
    service.run("DROP TABLE zklock_once").await?;

    let second = Service { locks: service.locks, ..Service::at(service.url, Store::Memory).await? };
    let message = refusal(second.pay(Route::Closure, Request::new("key")).await, "a second pool");
    assert!(message.contains("has vanished"), "{message}");
    Ok(())
}

#[tokio::test]
async fn a_table_whose_creation_was_rolled_back_does_not_count_as_dropped() -> Outcome {
    for route in Route::joining(Store::Database) {
        for next in [route, Route::Own] {
            let service = Service::start(Store::Database).await?;
            pay_and_roll_back(&service, route).await;

            service.pay(next, Request::new("first")).await?;
            assert_eq!(service.count("payments").await?, 1, "{route:?}, {next:?}");
            service.stop().await;
        }
    }
    Ok(())
}

/// Makes a payment of its own and two on `route`, in a transaction that then fails.
async fn pay_and_roll_back(service: &Service, route: Route) {
    let declined = service.around(route, async |tx| {
        sqlx::raw_sql("INSERT INTO payments VALUES (2)").execute(&mut *tx).await?;
        for key in ["first", "second"] {
            original::pay_in(&service.locks, route, Request::new(key), tx).await?;
        }
        Err::<(), _>(Problem::Own("declined"))
    });
    let declined = Box::pin(declined).await;
    assert!(matches!(declined, Err(Problem::Own("declined"))), "{route:?}: {declined:?}");
}

/// A transaction around the call commits, but the call has rolled back to its savepoint.
#[tokio::test]
async fn a_table_whose_first_body_has_failed_does_not_count_as_dropped() -> Outcome {
    for route in Route::all(Store::Database) {
        let service = Service::start(Store::Database).await?;
        let failed =
            service.pay(route, Request::new("key").with(Body { fails: true, ..Body::default() })).await;
        assert!(matches!(failed, Err(Problem::Own(_))), "{route:?}: {failed:?}");

        service.pay(route, Request::new("key")).await?;
        assert_eq!(service.count("payments").await?, 1, "{route:?}");
        service.stop().await;
    }
    Ok(())
}

#[tokio::test]
async fn a_new_database_gets_its_table_although_another_has_one() -> Outcome {
    let service = Service::start(Store::Memory).await?;
    service.pay(Route::Closure, Request::new("key")).await?;

    let tenant = Service { locks: service.locks, ..Service::start(Store::Memory).await? };
    tenant.pay(Route::Closure, Request::new("key")).await?;
    assert_eq!(tenant.count("payments").await?, 1);
    Ok(())
}

#[tokio::test]
async fn the_first_inner_call_on_a_new_database_works_after_its_caller_has_read() -> Outcome {
    for route in Route::joining(Store::Database) {
        let service = Service::start(Store::Database).await?;
        let outer = async |tx: &mut Connection| {
            sqlx::raw_sql("SELECT count(*) FROM payments").execute(&mut *tx).await?;
            original::pay_in(&service.locks, route, Request::new("key"), tx).await
        };

        Box::pin(service.around(route, outer)).await?;
        service.pay(route, Request::new("key")).await?;
        assert_eq!(service.count("payments").await?, 1, "{route:?}");
        service.stop().await;
    }
    Ok(())
}

/// Starts a service whose database has a fence table from a release without keys.
async fn start_with_fence_table() -> Outcome<Service> {
    let service = Service::start(Store::Database).await?;
    service.run(fence_table_sql::<Database>()).await?;
    Ok(service)
}

/// On MySQL, DDL in the caller's transaction would commit that transaction.
#[tokio::test]
async fn creating_the_table_does_not_commit_the_transaction_around_the_call() -> Outcome {
    for route in Route::joining(Store::Database) {
        let service = start_with_fence_table().await?;
        pay_and_roll_back(&service, route).await;

        assert_eq!(service.count("payments").await?, 0, "{route:?}");
        service.stop().await;
    }
    Ok(())
}

/// InnoDB cannot use a table that is newer than the transaction's snapshot.
#[tokio::test]
async fn a_table_that_is_newer_than_the_snapshot_costs_at_most_one_attempt() -> Outcome {
    let service = start_with_fence_table().await?;
    let outer = async |tx: &mut Connection| {
        sqlx::raw_sql("SELECT count(*) FROM payments").execute(&mut *tx).await?;
        original::pay_in(&service.locks, Route::Inner, Request::new("key"), tx).await
    };
    let attempt = || Box::pin(service.locks.mutex("/joined").transaction(outer));

    let first = attempt().await;
    if DATABASE == "MySQL" {
        let Err(Problem::Lock(error)) = first else { panic!("{first:?}") };
        assert!(error.is_retryable() && !error.may_have_committed(), "{error}");
        assert!(error.to_string().contains("retry transaction"), "{error}");
        assert_eq!(service.count("payments").await?, 0);
    } else {
        first?;
    }

    attempt().await?;
    assert_eq!(service.count("payments").await?, 1);
    Ok(())
}

#[tokio::test]
async fn g14_a_service_without_keys_does_not_replace_the_table_along_with_the_fence_table() -> Outcome {
    let service = Service::start(Store::Memory).await?;
    service.pay(Route::Unfenced, Request::new("key")).await?;
    let worker = Service::at(service.url.clone(), Store::Memory).await?;
    let work =
        || Box::pin(worker.locks.mutex("/work").transaction(async |_: &mut Connection| Ok::<_, Problem>(())));
    work().await?;

    service.run("DROP TABLE zklock_once; DROP TABLE zklock_fence").await?;
    work().await?;

    let message = refusal(service.pay(Route::Unfenced, Request::new("key")).await, "the repeat");
    assert!(message.contains("has vanished"), "{message}");
    Ok(())
}
