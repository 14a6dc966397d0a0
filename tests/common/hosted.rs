//! A service whose PostgreSQL login is no superuser.

#![allow(dead_code, reason = "each executable uses only some of these helpers")]

use std::time::Duration;

use anyhow::Result;
use zklock::{
    Error, Locks,
    sqlx::{self, PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::PATIENCE;
use zklock_testkit::Postgres;

/// Creates a database and a login that may create tables in it, and runs `setup` as the superuser.
/// In `setup`, `APP` stands for the name of the login. Returns the URLs for the superuser and the login.
pub(crate) async fn database(server: &Postgres, setup: &str) -> Result<(String, String)> {
    let admin = server.create_database("hosted").await?;
    let name = admin.rsplit('/').next().unwrap();
    let setup = format!("CREATE ROLE APP LOGIN; GRANT ALL ON SCHEMA public TO PUBLIC; {setup}");
    server.sql(&admin, &setup.replace("APP", name)).await?;
    let login = admin.replace("postgres@", &format!("{name}@"));
    Ok((admin, login))
}

pub(crate) async fn connect(pool: &PgPool) -> Result<Locks> {
    let locks = Locks::database(pool.clone()).connect_timeout(PATIENCE).session_timeout(PATIENCE);
    Ok(locks.default_timeout(PATIENCE).default_wait(PATIENCE).await?)
}

/// Returns locks that do not depend on the database of their transactions.
pub(crate) async fn in_memory<DB: zklock::Database>(pool: &sqlx::Pool<DB>) -> Result<Locks> {
    Ok(Locks::builder("memory:").pool(pool.clone()).default_timeout(PATIENCE).default_wait(PATIENCE).await?)
}

/// Runs an empty transaction, and returns whether it had a transaction lock.
#[zk_lock(path = "/orders/{id}", locks = locks, timeout = timeout, transactional)]
pub(crate) async fn touch(
    locks: &Locks,
    id: u32,
    timeout: Duration,
    #[tx] tx: &mut PgConnection,
) -> Result<bool> {
    has_transaction_lock(tx).await
}

pub(crate) async fn has_transaction_lock(tx: &mut PgConnection) -> Result<bool> {
    Ok(sqlx::query_scalar("SELECT current_setting('application_name') LIKE 'zk:%'").fetch_one(tx).await?)
}

/// Returns zklock's error for a call that must have failed.
#[track_caller]
pub(crate) fn error_of<T: std::fmt::Debug>(result: Result<T>) -> Error {
    result.unwrap_err().downcast().unwrap()
}
