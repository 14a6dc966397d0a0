//! The locked functions, which are also ordinary axum handlers. Start reading here.
//!
//! Each payment is written in two halves with some work in between, to show what the transaction is
//! for. With a transaction, an order never shows half a payment, even if the call fails in the
//! middle. Both ports run the same functions, and only one call at a time runs for each order.
//!
//! `#[zk_lock]` supplies the parameter marked `#[tx]`, so axum does not see it. `Connection` is an
//! alias for an sqlx connection type. The `database` module compiles this file once for each type
//! of database, which a real service does not need to do.

use std::{thread, time::Duration};

use axum::{
    Json, Router,
    extract::{Path, Query, State},
    http::header::ACCESS_CONTROL_ALLOW_HEADERS,
    routing::{get, post},
};
use serde::{Deserialize, Serialize};
use zklock::{
    IdempotencyKey,
    sqlx::{self, QueryBuilder},
    zk_lock,
};

use super::{Connection, Db, Pool};
use crate::failure::Failure;

/// Pays in a transaction, in order of arrival. Try `curl -X POST
/// localhost:8080/orders/42/pay?ms=2000` and the same command on port 8081.
#[zk_lock(path = "/orders/{id}", fair = true, timeout = "5s", transactional)]
async fn pay(Path(id): Path<i64>, Query(work): Query<Work>, #[tx] tx: &mut Connection) -> Answer {
    add(tx, id, HALF).await?;
    work.done().await;
    add(tx, id, HALF).await?;
    receipt(tx, id).await
}

/// Pays at most once for each `Idempotency-Key` header. A repeated request gets the first response,
/// whichever port it reaches, and its body does not run.
#[zk_lock(
    path = "/orders/{id}",
    once(name = "pay_once", key = "{id} {key}", skip(work), keep = "1d"),
    timeout = "5s",
    transactional
)]
async fn pay_once(
    Path(id): Path<i64>,
    key: IdempotencyKey,
    Query(work): Query<Work>,
    #[tx] tx: &mut Connection,
) -> Answer {
    add(tx, id, HALF).await?;
    work.done().await;
    add(tx, id, HALF).await?;
    receipt(tx, id).await
}

/// Pays under an unfair lock. It needs fewer requests to the lock store, but waiters get the lock
/// in no particular order.
#[zk_lock(path = "/orders/{id}", fair = false, timeout = "5s", transactional)]
async fn pay_unfair(Path(id): Path<i64>, Query(work): Query<Work>, #[tx] tx: &mut Connection) -> Answer {
    add(tx, id, HALF).await?;
    work.done().await;
    add(tx, id, HALF).await?;
    receipt(tx, id).await
}

/// Pays only if the lock is free. If another call holds the lock, the client immediately gets a
/// 423.
#[zk_lock(path = "/orders/{id}", wait = "0s", timeout = "5s", transactional)]
async fn pay_or_leave(Path(id): Path<i64>, Query(work): Query<Work>, #[tx] tx: &mut Connection) -> Answer {
    add(tx, id, HALF).await?;
    work.done().await;
    add(tx, id, HALF).await?;
    receipt(tx, id).await
}

/// Fails after the first half of the payment. Returning `Err` rolls that half back, and the client
/// gets a 402.
#[zk_lock(path = "/orders/{id}", timeout = "5s", transactional)]
async fn declined(Path(id): Path<i64>, Query(work): Query<Work>, #[tx] tx: &mut Connection) -> Answer {
    add(tx, id, HALF).await?;
    work.done().await;
    Err(Failure::Declined)
}

/// Awaits a future that never completes. After two seconds, zklock cancels the body and rolls it
/// back. The client gets a 504, and the next waiter gets the lock.
#[zk_lock(path = "/orders/{id}", timeout = "2s", transactional)]
async fn hangs(Path(id): Path<i64>, #[tx] tx: &mut Connection) -> Answer {
    add(tx, id, HALF).await?;
    std::future::pending::<()>().await;
    receipt(tx, id).await
}

/// Blocks its thread, so the body cannot be cancelled. After two seconds plus the grace period,
/// zklock ends the transaction by force and releases the lock. When the body wakes up, it cannot
/// commit, and the client gets a 504. On SQLite, zklock cannot end the transaction from outside, so
/// the next transaction waits until the body wakes up.
#[zk_lock(path = "/orders/{id}", timeout = "2s", transactional)]
async fn blocks(Path(id): Path<i64>, Query(work): Query<Work>, #[tx] tx: &mut Connection) -> Answer {
    add(tx, id, HALF).await?;
    // Without `block_in_place`, Tokio's idle workers may poll no socket until this one wakes up.
    tokio::task::block_in_place(|| thread::sleep(Duration::from_millis(5000.max(work.ms))));
    add(tx, id, HALF).await?;
    receipt(tx, id).await
}

/// Pays under the lock but without a transaction. Calls still run one at a time, but readers can
/// see half a payment.
#[zk_lock(path = "/orders/{id}", timeout = "5s")]
async fn pay_bare(State(pool): State<Pool>, Path(id): Path<i64>, Query(work): Query<Work>) -> Answer {
    let db = &mut *pool.acquire().await?;
    add(db, id, HALF).await?;
    work.done().await;
    add(db, id, HALF).await?;
    receipt(db, id).await
}

/// Pays under an unfair lock and without a transaction.
#[zk_lock(path = "/orders/{id}", fair = false, timeout = "5s")]
async fn pay_bare_unfair(State(pool): State<Pool>, Path(id): Path<i64>, Query(work): Query<Work>) -> Answer {
    let db = &mut *pool.acquire().await?;
    add(db, id, HALF).await?;
    work.done().await;
    add(db, id, HALF).await?;
    receipt(db, id).await
}

/// Fails after the first half of the payment. There is no transaction, so that half stays in the
/// database.
#[zk_lock(path = "/orders/{id}", timeout = "5s")]
async fn declined_bare(State(pool): State<Pool>, Path(id): Path<i64>, Query(work): Query<Work>) -> Answer {
    let db = &mut *pool.acquire().await?;
    add(db, id, HALF).await?;
    work.done().await;
    Err(Failure::Declined)
}

type Answer = Result<Json<Order>, Failure>;

const HALF: i64 = 50;

/// The duration of the simulated work between the two halves, from a query such as `?ms=1000`.
#[derive(Deserialize)]
struct Work {
    #[serde(default)]
    ms: u64,
}

impl Work {
    async fn done(&self) {
        tokio::time::sleep(Duration::from_millis(self.ms)).await;
    }
}

#[derive(Serialize, Deserialize)]
struct Order {
    id: i64,
    paid: i64,
}

async fn add(db: &mut Connection, id: i64, amount: i64) -> Result<(), Failure> {
    let mut update = QueryBuilder::<Db>::new("UPDATE orders SET paid = paid + ");
    update.push_bind(amount).push(" WHERE id = ").push_bind(id);
    match update.build().execute(db).await?.rows_affected() {
        0 => Err(Failure::NoSuchOrder(id)),
        _ => Ok(()),
    }
}

async fn receipt(db: &mut Connection, id: i64) -> Answer {
    let mut select = QueryBuilder::<Db>::new("SELECT paid FROM orders WHERE id = ");
    let paid = select.push_bind(id).build_query_scalar().fetch_optional(db).await?;
    Ok(Json(Order { id, paid: paid.ok_or(Failure::NoSuchOrder(id))? }))
}

/// Reads an order without taking the lock. The query sees only committed payments.
async fn read(State(pool): State<Pool>, Path(id): Path<i64>) -> Answer {
    receipt(&mut *pool.acquire().await?, id).await
}

async fn list(State(pool): State<Pool>) -> Result<Json<Vec<Order>>, Failure> {
    let orders = sqlx::query_as("SELECT id, paid FROM orders ORDER BY id").fetch_all(&pool).await?;
    Ok(Json(orders.into_iter().map(|(id, paid)| Order { id, paid }).collect()))
}

/// Returns the router for the order endpoints.
pub(crate) fn routes(pool: Pool) -> Router {
    Router::new()
        .route("/orders", get(list))
        .route("/orders/{id}", get(read))
        .route("/orders/{id}/pay", post(pay))
        // A browser asks with OPTIONS before it sends the key's header to another port.
        .route(
            "/orders/{id}/pay-once",
            post(pay_once).options([(ACCESS_CONTROL_ALLOW_HEADERS, "Idempotency-Key")]),
        )
        .route("/orders/{id}/pay-unfair", post(pay_unfair))
        .route("/orders/{id}/pay-or-leave", post(pay_or_leave))
        .route("/orders/{id}/declined", post(declined))
        .route("/orders/{id}/hangs", post(hangs))
        .route("/orders/{id}/blocks", post(blocks))
        .route("/orders/{id}/pay-bare", post(pay_bare))
        .route("/orders/{id}/pay-bare-unfair", post(pay_bare_unfair))
        .route("/orders/{id}/declined-bare", post(declined_bare))
        .with_state(pool)
}

/// Creates the table with two orders. The caller holds a lock, because two processes may start at
/// the same time.
pub(crate) async fn create_table(pool: &Pool) -> Result<(), sqlx::Error> {
    sqlx::query("CREATE TABLE IF NOT EXISTS orders (id BIGINT PRIMARY KEY, paid BIGINT NOT NULL)")
        .execute(pool)
        .await?;
    let count: i64 = sqlx::query_scalar("SELECT COUNT(*) FROM orders").fetch_one(pool).await?;
    if count == 0 {
        sqlx::query("INSERT INTO orders (id, paid) VALUES (7, 0), (42, 0)").execute(pool).await?;
    }
    Ok(())
}
