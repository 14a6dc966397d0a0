//! The ways to write an order under the lock `/account`, in a new transaction or in an open one.
//!
//! This file is compiled once for each database.

#![allow(dead_code, reason = "each executable uses only some of these calls")]

use std::{any::Any, time::Duration};

use zklock::{
    sqlx::{PgConnection, Transaction},
    zk_lock,
};
use zklock_fixtures::{
    Outcome, Problem, log,
    shop::{LONG, Then, write_and},
    with_long_limits,
};

use super::{Connection, Database, Shop, empty_database};

/// Opens a shop on a new database, with in-memory locks and a proxy.
pub(crate) async fn open() -> Outcome<Shop> {
    Shop::proxied(&empty_database().await?.0).await
}

/// Opens a shop whose database also stores the locks, which the shop reaches without the proxy.
pub(crate) async fn open_with_locks_in_database() -> Outcome<Shop> {
    let mut shop = open().await?;
    shop.locks = with_long_limits(&shop.url).grace(LONG).pool(shop.direct.clone()).await?;
    Ok(shop)
}

/// Opens a shop whose calls have a short `timeout`, which need not cover the setup of a first call.
pub(crate) async fn open_with_timeout(timeout: Duration) -> Outcome<Shop> {
    let shop = open().await?;
    log::checked(own(&shop, 0, Then::Return)).await?;
    log::checked(own_once(&shop, -1, Then::Return)).await?;
    Ok(Shop { timeout, ..shop })
}

#[zk_lock(path = "/account", timeout = shop.timeout, locks = shop.locks, transactional(pool = shop.pool))]
pub(crate) async fn own(shop: &Shop, id: i64, then: Then, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    write_and(tx, id, then).await
}

#[zk_lock(
    path = "/account",
    once(name = "own_once", key = "{id}", skip(then)),
    timeout = shop.timeout,
    locks = shop.locks,
    transactional(pool = shop.pool)
)]
pub(crate) async fn own_once(
    shop: &Shop,
    id: i64,
    then: Then,
    #[tx] tx: &mut Transaction<'_, Database>,
) -> Result<(), Problem> {
    write_and(&mut **tx, id, then).await
}

/// A way to write a call in an open transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Joined,
    JoinedOnce,
    /// An `until_commit` call. It has `once` on PostgreSQL, which is the only database that allows that.
    UntilCommitOnce,
}

pub(crate) const FORMS: [Form; 3] = [Form::Joined, Form::JoinedOnce, Form::UntilCommitOnce];

/// Writes the order `id` in `outer`, unless the account is locked.
pub(crate) async fn call_in(
    shop: &Shop,
    form: Form,
    outer: &mut Connection,
    id: i64,
    then: Then,
) -> Result<(), Problem> {
    match form {
        Form::Joined => log::checked(joined(shop, outer, id, then)).await,
        Form::JoinedOnce => log::checked(joined_once(shop, outer, id, then)).await,
        Form::UntilCommitOnce => match on_postgres(outer) {
            Some(outer) => log::checked(until_commit_once(shop, outer, id, then)).await,
            None => log::checked(until_commit(shop, outer, id, then)).await,
        },
    }
}

fn on_postgres(connection: &mut dyn Any) -> Option<&mut PgConnection> {
    connection.downcast_mut()
}

#[zk_lock(path = "/account", wait = "0s", timeout = shop.timeout, locks = shop.locks, transactional)]
async fn joined(shop: &Shop, #[tx(join)] tx: &mut Connection, id: i64, then: Then) -> Result<(), Problem> {
    write_and(tx, id, then).await
}

#[zk_lock(
    path = "/account",
    once(name = "joined_once", key = "{id}", skip(then)),
    wait = "0s",
    timeout = shop.timeout,
    locks = shop.locks,
    transactional
)]
async fn joined_once(
    shop: &Shop,
    #[tx(join)] tx: &mut Transaction<'_, Database>,
    id: i64,
    then: Then,
) -> Result<(), Problem> {
    write_and(&mut **tx, id, then).await
}

#[zk_lock(
    path = "/account",
    once(name = "until_commit_once", key = "{id}", skip(then)),
    wait = "0s",
    timeout = shop.timeout,
    locks = shop.locks,
    until_commit = tx
)]
async fn until_commit_once(shop: &Shop, tx: &mut PgConnection, id: i64, then: Then) -> Result<(), Problem> {
    write_and(tx, id, then).await
}

#[zk_lock(path = "/account", wait = "0s", timeout = shop.timeout, locks = shop.locks, until_commit = tx)]
async fn until_commit(shop: &Shop, tx: &mut Connection, id: i64, then: Then) -> Result<(), Problem> {
    write_and(tx, id, then).await
}
