//! No record contains the values of `same`.

use zklock::Error;
use zklock_fixtures::{Outcome, Problem};

use super::service::{Body, Request, Route, Service, Store};

#[tokio::test]
async fn g14_same_is_stored_as_a_hash_and_also_matches_the_text_of_an_older_record() -> Outcome {
    let service = Service::start(Store::Database).await?;
    for route in Route::all(Store::Database) {
        let key = format!("{route:?}");
        let request = Request::new(&key);
        service.pay(route, request.with(Body { result: "first", ..Body::default() })).await?;
        let hashed = format!("zklock_once WHERE once_key = '{key}' AND parameters LIKE 'sha256:keyed:%'");
        assert_eq!(service.count(&hashed).await?, 1, "{route:?}");

        // Releases before 0.3 have stored the text itself.
        for change in ["SELECT 1", "UPDATE zklock_once SET parameters = '4111'"] {
            service.run(change).await?;
            assert_eq!(service.pay(route, request).await?, "first", "{route:?}, {change}");
            let other = service.pay(route, Request { card: "5500", ..request }).await;
            assert!(matches!(other, Err(Problem::Lock(Error::KeyReused { .. }))), "{route:?}: {other:?}");
        }
    }
    assert_eq!(service.count("payments").await?, Route::count());
    Ok(())
}
