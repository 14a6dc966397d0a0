//! The calls that write an order under the lock `/orders`.
//!
//! This file is compiled once for each database.

#![allow(dead_code, reason = "each executable uses only some of these calls")]

use zklock::{
    sqlx::{self, AssertSqlSafe, ConnectOptions as _, Connection as _},
    zk_lock,
};
use zklock_fixtures::{
    Outcome, Problem, are_locks_in_database, log, queued,
    shop::{AnyStore, Then, via, write_and},
    soon,
};
use zklock_testkit::Proxy;

use super::{Connection, Shop};

/// Opens a shop on a new database behind a proxy, and calls [`warm_up`].
pub(crate) async fn open_behind(store: &AnyStore, connections: u32) -> Outcome<(Shop, Proxy)> {
    let direct = Shop::database().await?;
    let proxy = Proxy::start(direct.to_url_lossy().as_str()).await?;
    let shop = Shop::over(store, via(&direct, &proxy), direct, connections).await?;
    warm_up(&shop).await?;
    Ok((shop, proxy))
}

/// Makes one call, which opens a connection and creates the fence row.
pub(crate) async fn warm_up(shop: &Shop) -> Outcome {
    soon("a first call", log::checked(write(shop, 0, Then::Return))).await?;
    queued(&shop.locks, "/orders", 0).await
}

#[zk_lock(path = "/orders", timeout = "120s", locks = shop.locks, transactional)]
pub(crate) async fn write(
    shop: &Shop,
    id: i64,
    then: Then,
    #[tx] tx: &mut Connection,
) -> Result<(), Problem> {
    write_and(tx, id, then).await
}

#[zk_lock(path = "/orders", timeout = "120s", locks = shop.locks, transactional(unfenced))]
pub(crate) async fn write_unfenced(
    shop: &Shop,
    id: i64,
    then: Then,
    #[tx] tx: &mut Connection,
) -> Result<(), Problem> {
    write_and(tx, id, then).await
}

/// Waits at most two seconds for its lock.
#[zk_lock(path = "/orders", wait = "2s", timeout = "60s", locks = shop.locks, transactional)]
pub(crate) async fn write_impatiently(
    shop: &Shop,
    id: i64,
    #[tx] tx: &mut Connection,
) -> Result<(), Problem> {
    write_and(tx, id, Then::Return).await
}

/// Has a hold limit that tests let expire. It still leaves a slow machine time for BEGIN and
/// one INSERT.
#[zk_lock(path = "/orders", timeout = "6s", locks = shop.locks, transactional)]
pub(crate) async fn write_briefly(
    shop: &Shop,
    id: i64,
    then: Then,
    #[tx] tx: &mut Connection,
) -> Result<(), Problem> {
    write_and(tx, id, then).await
}

#[zk_lock(path = "/orders", timeout = "6s", locks = shop.locks, transactional(unfenced))]
pub(crate) async fn write_briefly_unfenced(
    shop: &Shop,
    id: i64,
    then: Then,
    #[tx] tx: &mut Connection,
) -> Result<(), Problem> {
    write_and(tx, id, then).await
}

/// How a call acquires its lock.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Form {
    /// zklock chooses. With locks in the database, the transaction takes a free lock directly.
    Any,
    /// The call uses a queue entry, which belongs to its session. A separate lock store has no other
    /// form.
    Queued,
    /// The call uses a queue entry, although its database also offers transaction locks.
    QueuedInDatabase,
}

impl Form {
    /// Returns the form that uses a queue entry in the store of the current test.
    pub(crate) fn queued() -> Self {
        if are_locks_in_database() { Self::QueuedInDatabase } else { Self::Queued }
    }
}

/// Runs a test case once for each [`Form`] that the store supports.
pub(crate) async fn in_each_form(case: impl AsyncFn(Form) -> Outcome) -> Outcome {
    if are_locks_in_database() {
        tokio::try_join!(case(Form::Any), case(Form::queued())).map(drop)
    } else {
        case(Form::queued()).await
    }
}

pub(crate) async fn write_as(shop: &Shop, form: Form, id: i64, then: Then) -> Result<(), Problem> {
    match form {
        Form::QueuedInDatabase => log::checked(write_queued(shop, id, then)).await,
        Form::Queued | Form::Any => log::checked(write(shop, id, then)).await,
    }
}

/// `requires_new` makes the call use a queue entry instead of a transaction lock.
#[zk_lock(path = "/orders", timeout = "120s", locks = shop.locks, transactional(isolation = "read committed", requires_new))]
async fn write_queued(shop: &Shop, id: i64, then: Then, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    write_and(tx, id, then).await
}

/// Runs statements on a new connection, as an operator would. Returns the number of affected
/// rows.
pub(crate) async fn execute(shop: &Shop, statements: &str) -> Outcome<u64> {
    let mut operator = shop.options().connect().await?;
    let done = sqlx::raw_sql(AssertSqlSafe(statements)).execute(&mut operator).await?;
    operator.close().await?;
    Ok(done.rows_affected())
}
