//! Follows `examples/production_service.rs` from its start to its shutdown.

use std::net::SocketAddr;

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::oneshot,
};
use zklock::sqlx::{self, PgPool};
use zklock_fixtures::PATIENCE;
use zklock_testkit::{Postgres, Proxy, wait_until};

#[allow(dead_code, reason = "its `main` is not called")]
#[path = "../../../examples/production_service.rs"]
mod example;

/// This is one test, because the service installs the recorder of the whole process.
#[tokio::test]
async fn the_service_starts_before_its_database_and_finishes_its_requests_at_shutdown() {
    let url = Postgres::shared().await.unwrap().create_database("production").await.unwrap();
    let pool = PgPool::connect(&url).await.unwrap();
    let proxy = Proxy::start(&url).await.unwrap();
    proxy.refuse();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let service = listener.local_addr().unwrap();
    let (stop, stopped) = oneshot::channel();

    let client = async {
        assert_eq!(send(service, "GET /ready", "").await.status, 503);
        let early = send(service, "POST /accounts/7/deposits?cents=100", "a").await;
        assert_eq!((early.status, early.may_retry), (503, true));
        proxy.heal().unwrap();
        let is_ready = async || send(service, "GET /ready", "").await.status == 200;
        wait_until(PATIENCE, "readiness", is_ready).await.unwrap();

        books_each_key_once(service).await;
        retries_a_failed_commit(service, &pool).await;
        retries_a_conflict_in_the_body(service, &pool).await;
        finishes_a_running_request(service, &pool, stop).await;
    };
    let proxied = proxy.url(&url);
    let server = example::serve(&proxied, listener, |locks| {
        let locks = locks.clone();
        Ok(async move {
            stopped.await.unwrap();
            locks.drain();
        })
    });
    let (outcome, ()) =
        tokio::time::timeout(2 * PATIENCE, async { tokio::join!(server, client) }).await.unwrap();
    outcome.unwrap();

    let balance: i64 = sqlx::query_scalar("SELECT cents FROM accounts").fetch_one(&pool).await.unwrap();
    assert_eq!(balance, 55);
    wait_until(PATIENCE, "all connections to close", async || proxy.connections() == 0).await.unwrap();
}

async fn books_each_key_once(service: SocketAddr) {
    for (request, key, status, body) in [
        ("deposits?cents=100", "a", 200, "the balance is 100"),
        ("payments?cents=30", "b", 200, "the balance is 70"),
        ("deposits?cents=100", "a", 200, "the balance is 100"),
        ("payments?cents=31", "b", 422, "key reused"),
        ("payments?cents=71", "c", 402, "declined"),
        ("payments?cents=1", "", 400, "the header Idempotency-Key is missing"),
    ] {
        let response = book(service, request, key).await;
        assert_eq!((response.status, &*response.body, response.may_retry), (status, body, false));
    }
    let metrics = send(service, "GET /metrics", "").await.body;
    let counts_commits = |line: &str| {
        ["zklock_calls_total", "/accounts/{account}", "\"committed\"} 2"]
            .iter()
            .all(|part| line.contains(part))
    };
    assert!(metrics.lines().any(counts_commits), "{metrics}");
}

async fn retries_a_failed_commit(service: SocketAddr, pool: &PgPool) {
    let fail_once = "
        CREATE SEQUENCE commits;
        CREATE FUNCTION fail_once() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF nextval('commits') = 1 THEN RAISE serialization_failure; END IF;
            RETURN NULL;
        END $$;
        CREATE CONSTRAINT TRIGGER fail_once AFTER UPDATE ON accounts INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION fail_once()";
    sqlx::raw_sql(fail_once).execute(pool).await.unwrap();
    assert_eq!(book(service, "payments?cents=10", "d").await.body, "the balance is 60");
    let commits: i64 = sqlx::query_scalar("SELECT last_value FROM commits").fetch_one(pool).await.unwrap();
    assert_eq!(commits, 2);
}

async fn retries_a_conflict_in_the_body(service: SocketAddr, pool: &PgPool) {
    let fail_once = "
        ALTER SEQUENCE commits RESTART;
        CREATE TRIGGER fail_at_once AFTER UPDATE ON accounts FOR EACH ROW EXECUTE FUNCTION fail_once()";
    sqlx::raw_sql(fail_once).execute(pool).await.unwrap();
    assert_eq!(book(service, "payments?cents=0", "conflict").await.body, "the balance is 60");
}

/// Stops the service while a payment waits for the account's row.
async fn finishes_a_running_request(service: SocketAddr, pool: &PgPool, stop: oneshot::Sender<()>) {
    let mut blocker = pool.begin().await.unwrap();
    sqlx::query("SELECT FROM accounts FOR UPDATE").execute(&mut *blocker).await.unwrap();
    let (response, ()) = tokio::join!(book(service, "payments?cents=5", "e"), async {
        let query = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() \
                       AND wait_event_type = 'Lock' AND query LIKE 'INSERT INTO accounts%')";
        let is_blocked = async || sqlx::query_scalar::<_, bool>(query).fetch_one(pool).await.unwrap();
        wait_until(PATIENCE, "the payment to block", is_blocked).await.unwrap();
        stop.send(()).unwrap();
        let is_closed = async || TcpStream::connect(service).await.is_err();
        wait_until(PATIENCE, "the listener to close", is_closed).await.unwrap();
        blocker.rollback().await.unwrap();
    });
    assert_eq!(response.body, "the balance is 55");
}

/// Sends a request for account 7. Like a real client, it repeats the request if one of the service's
/// limits has run out, which can happen on a busy machine.
async fn book(service: SocketAddr, request: &str, key: &str) -> Response {
    loop {
        let response = send(service, &format!("POST /accounts/7/{request}"), key).await;
        if !response.may_retry || !["busy", "database", "unavailable", "not ready"].contains(&&*response.body)
        {
            return response;
        }
    }
}

struct Response {
    status: u16,
    may_retry: bool,
    body: String,
}

async fn send(service: SocketAddr, request: &str, key: &str) -> Response {
    let mut stream = TcpStream::connect(service).await.unwrap();
    let head =
        format!("{request} HTTP/1.1\r\nHost: shop\r\nConnection: close\r\nIdempotency-Key: {key}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    Response { status, may_retry: head.contains("retry-after"), body: body.to_owned() }
}
