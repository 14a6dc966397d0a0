//! Two instances of the page's service, and a client that follows the page's rule for repeats.

use std::{net::SocketAddr, time::Duration};

use axum::{
    Json, Router,
    extract::{Path, State},
    routing::post,
};
use sqlx::{PgPool, PgTransaction};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};
use zklock::Locks;
use zklock_fixtures::{Outcome, PATIENCE, until};
use zklock_testkit::Postgres;

use super::{
    blocks,
    recipe::{self, PaymentError},
};

const SCHEMA: &str = "
    CREATE ROLE shop LOGIN;
    REVOKE ALL ON SCHEMA public FROM PUBLIC;
    CREATE TABLE accounts (id bigint PRIMARY KEY, cents bigint NOT NULL);
    INSERT INTO accounts VALUES (1, 1000), (2, 0);
    GRANT SELECT, UPDATE ON accounts TO shop";

pub(crate) struct Deployment {
    pub(crate) first: Instance,
    pub(crate) second: Instance,
    pub(crate) server: Postgres,
    admin: PgPool,
}

impl Deployment {
    pub(crate) async fn open() -> Outcome<Self> {
        let server = Postgres::start().await?;
        let url = server.url();
        server.sql(&url, SCHEMA).await?;
        server.sql(&url, zklock::lock_tables_sql::<sqlx::Postgres>()).await?;
        server.sql(&url, zklock::fence_table_sql::<sqlx::Postgres>()).await?;
        server.sql(&url, zklock::once_table_sql::<sqlx::Postgres>()).await?;
        server.sql(&url, zklock::begin_function_sql()).await?;
        server.sql(&url, zklock::until_commit_function_sql()).await?;
        server.sql(&url, &blocks("sql").collect::<String>()).await?;

        let (_login, address) = url.split_once('@').ok_or("the URL has no user")?;
        let service_url = format!("postgres://shop@{address}");
        let first = Instance::start(&service_url).await?;
        let second = Instance::start(&service_url).await?;
        Ok(Self { first, second, server, admin: PgPool::connect(&url).await? })
    }

    pub(crate) async fn balances(&self) -> Outcome<Vec<i64>> {
        Ok(sqlx::query_scalar("SELECT cents FROM accounts ORDER BY id").fetch_all(&self.admin).await?)
    }

    /// Makes transfers to account 2 wait in their bodies until the returned transaction ends.
    pub(crate) async fn block_deposits(&self) -> Outcome<PgTransaction<'static>> {
        let mut blocker = self.admin.begin().await?;
        sqlx::query("SELECT FROM accounts WHERE id = 2 FOR UPDATE").execute(&mut *blocker).await?;
        Ok(blocker)
    }

    pub(crate) async fn until_a_deposit_waits(&self) -> Outcome {
        let query =
            "SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE 'UPDATE accounts%'";
        until("a waiting deposit", async || sqlx::query(query).fetch_one(&self.admin).await.is_ok()).await
    }
}

pub(crate) struct Instance {
    pub(crate) address: SocketAddr,
    pub(crate) pool: PgPool,
    pub(crate) locks: Locks,
}

impl Instance {
    async fn start(url: &str) -> Outcome<Self> {
        let (pool, locks) = recipe::connect(url).await?;
        let app = Router::new().route("/{key}/{from}/{to}/{cents}", post(transfer)).with_state(locks.clone());
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;

        tokio::spawn(recipe::serve(listener, app, pool.clone(), locks.clone()));
        Ok(Self { address, pool, locks })
    }

    /// Repeats a request for as long as its response has `Retry-After`.
    pub(crate) async fn send_until_final(&self, path: &str) -> Outcome<Response> {
        let attempts = async {
            loop {
                let response = self.send(path).await?;
                if !response.may_retry {
                    return Ok(response);
                }
                sleep(Duration::from_millis(200)).await;
            }
        };
        timeout(PATIENCE, attempts).await?
    }

    async fn send(&self, path: &str) -> Outcome<Response> {
        let request = format!("POST {path} HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\r\n");
        let mut stream = TcpStream::connect(self.address).await?;
        stream.write_all(request.as_bytes()).await?;

        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        let (head, body) = text.split_once("\r\n\r\n").ok_or("no response")?;
        let status = head.split(' ').nth(1).ok_or("no status")?.parse()?;
        Ok(Response { status, may_retry: head.contains("retry-after"), body: body.to_owned() })
    }
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) body: String,
    may_retry: bool,
}

async fn transfer(
    State(locks): State<Locks>,
    Path((key, from, to, cents)): Path<(String, i64, i64, u32)>,
) -> Result<Json<i64>, PaymentError> {
    recipe::transfer(&locks, &key, from, to, cents).await.map(Json)
}
