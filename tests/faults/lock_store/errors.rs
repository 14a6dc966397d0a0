//! The error of a call that is lost in an outage says what is true.

use std::time::Duration;

use zklock::{
    Error, Locks,
    sqlx::{PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{PATIENCE, in_time};
use zklock_testkit::{Postgres, Proxy};

#[zk_lock(
    path = "/seats/1",
    once(name = "book", key = "{key}", skip(outage)),
    timeout = "1m",
    locks = locks,
    transactional
)]
async fn book(
    locks: &Locks,
    key: &str,
    outage: Option<&Proxy>,
    #[tx] _tx: &mut PgConnection,
) -> Result<u8, Error> {
    if let Some(proxy) = outage {
        proxy.refuse();
        proxy.cut();
        std::future::pending::<()>().await;
    }
    Ok(7)
}

#[tokio::test]
async fn g14_a_once_call_that_is_lost_in_an_outage_can_be_repeated() {
    let url = Postgres::shared().await.unwrap().create_database("once_lost").await.unwrap();
    let proxy = Proxy::start(&url).await.unwrap();
    let pool = PgPool::connect(&proxy.url(&url)).await.unwrap();
    let locks = Locks::database(pool)
        .session_timeout(Duration::from_secs(4))
        .connect_timeout(PATIENCE)
        .await
        .unwrap();
    let error = in_time(book(&locks, "k", Some(&proxy))).await.unwrap_err();
    assert!(matches!(error, Error::Lost { .. }) && error.http_status() == 503, "{error:?}");
    assert!(!error.to_string().contains("reply to COMMIT"), "{error}");
    let other =
        Locks::database(PgPool::connect(&url).await.unwrap()).connect_timeout(PATIENCE).await.unwrap();
    assert_eq!(in_time(book(&other, "k", None)).await.unwrap(), 7);
}
