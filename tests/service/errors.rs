//! Errors say what is true, and their HTTP responses reveal nothing internal.

use axum::response::IntoResponse;
use zklock::{
    Error, Locks,
    sqlx::{PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{
    PATIENCE,
    errors::{caused_by, without_rollback},
};
use zklock_testkit::Postgres;

#[zk_lock(path = "/orders/1", timeout = "1m", locks = locks, transactional)]
async fn write(locks: &Locks, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn a_closed_pool_is_not_retryable() {
    let url = Postgres::shared().await.unwrap().create_database("closed_pool").await.unwrap();
    let pool = PgPool::connect(&url).await.unwrap();
    let locks = Locks::database(pool.clone()).connect_timeout(PATIENCE).await.unwrap();
    write(&locks).await.unwrap();
    pool.close().await;
    let error = write(&locks).await.unwrap_err();
    assert!(matches!(error, Error::Database { .. }) && !error.is_retryable(), "{error:?}");
}

#[test]
fn a_pool_that_is_only_exhausted_is_retryable() {
    assert!(caused_by("database", zklock::sqlx::Error::PoolTimedOut).is_retryable());
}

#[tokio::test]
async fn an_error_distinguishes_a_refusal_from_a_silent_server() {
    let url = Postgres::shared().await.unwrap().create_database("responded").await.unwrap();
    let pool = PgPool::connect(&url).await.unwrap();
    let read_only =
        zklock::sqlx::raw_sql("BEGIN READ ONLY; CREATE TABLE t ()").execute(&pool).await.unwrap_err();
    let silent = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
    for (error, expected) in [
        (caused_by("unavailable", read_only), "connect to the primary"),
        (caused_by("unavailable", Error::for_test("refused")), "responded"),
        (caused_by("unavailable", silent), "no answer"),
    ] {
        let text = error.to_string();
        assert!(text.contains(expected), "{text}");
        assert_eq!(text.contains("server runs there"), expected == "no answer", "{text}");
    }
}

#[tokio::test]
async fn an_http_response_is_problem_json_without_internal_details() {
    for (error, status, may_retry) in [
        (Error::for_test("busy"), 423, true),
        (Error::for_test("lost"), 503, true),
        (without_rollback("lost"), 503, false),
        (Error::for_test("overrun"), 504, false),
        (Error::for_test("commit unknown"), 500, false),
        (Error::for_test("key reused"), 422, false),
        (Error::for_test("internal"), 500, false),
        (Error::for_test("closed"), 503, true),
    ] {
        // Every path, key and cause of these errors has the word "sample".
        assert!(error.to_string().contains("sample") || error.kind() == "closed", "{error}");
        let kind = error.kind();
        let (head, body) = error.into_response().into_parts();
        assert_eq!(
            (head.status.as_u16(), head.headers.contains_key("retry-after")),
            (status, may_retry),
            "{kind}"
        );
        assert_eq!(head.headers["content-type"], "application/problem+json");
        let body: serde_json::Value =
            serde_json::from_slice(&axum::body::to_bytes(body, 1024).await.unwrap()).unwrap();
        assert!(body["status"] == status && body["kind"] == kind && body["retryable"] == may_retry, "{body}");
        assert!(!body.to_string().contains("sample"), "{body}");
    }
}
