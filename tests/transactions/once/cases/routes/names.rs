//! A `once` name belongs to one function of a `Locks`.

use zklock_fixtures::{Outcome, Problem};

use super::service::{Body, Connection, Request, Route, Service, Store, copy, refusal};

#[tokio::test]
async fn g14_a_second_function_with_one_name_is_refused() -> Outcome {
    let service = Service::start(Store::Database).await?;
    for route in Route::all(Store::Database) {
        let key = format!("{route:?}");
        service.pay(route, Request::new(&key)).await?;

        let message = refusal(Box::pin(copy::pay(&service, route, Request::new(&key))).await, route);
        for part in ["belongs to", "service.rs", "a name of its own", "If they are one"] {
            assert!(message.contains(part), "{route:?}: {message}");
        }
        // The refusal has not taken the name from its owner.
        service.pay(route, Request::new(&key)).await?;
    }
    assert_eq!(service.count("payments").await?, Route::count());
    Ok(())
}

#[tokio::test]
async fn g14_a_function_may_move_between_two_releases() -> Outcome {
    let old = Service::start(Store::Database).await?;
    let new = Service::at(old.url.clone(), Store::Database).await?;
    for route in Route::all(Store::Database) {
        let key = format!("{route:?}");
        old.pay(route, Request::new(&key).with(Body { result: "first", ..Body::default() })).await?;
        assert_eq!(Box::pin(copy::pay(&new, route, Request::new(&key))).await?, "first", "{route:?}");
    }
    assert_eq!(old.count("payments").await?, Route::count());
    Ok(())
}

#[tokio::test]
async fn g14_a_closure_cannot_take_the_name_of_a_function() -> Outcome {
    let service = Service::start(Store::Memory).await?;
    service.pay(Route::Own, Request::new("key")).await?;

    let body = async |_: &mut Connection| Ok::<_, Problem>(String::new());
    let call = service.locks.mutex("/own").once("own", "key");
    let message = refusal(Box::pin(call.run(&service.pool, body)).await, "a closure");
    assert!(message.contains("::own` at") && message.contains(file!()), "{message}");
    Ok(())
}

#[tokio::test]
async fn g14_two_closures_share_a_name_if_their_locks_have_one_function() -> Outcome {
    let Service { locks, pool, .. } = Service::start(Store::Memory).await?;
    let lock = || locks.mutex("/orders/7").function("pay");

    let first = lock().once("pay", "key").run(&pool, async |_: &mut Connection| Ok::<_, Problem>(1));
    assert_eq!(Box::pin(first).await?, 1);
    let repeat = lock().once("pay", "key").run(&pool, async |_: &mut Connection| Ok::<_, Problem>(2));
    assert_eq!(Box::pin(repeat).await?, 1);
    Ok(())
}
