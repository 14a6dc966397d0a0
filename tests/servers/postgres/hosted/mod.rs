//! Tests on databases as providers host them: with roles, row security, failovers and proxies.
#![allow(clippy::unwrap_used)]

mod failovers;
mod functions;
mod owners;
mod policies;
mod records;
mod signals;
mod tenant;

use std::time::Duration;

use anyhow::Result;
use zklock::Error;
use zklock_fixtures::{
    PATIENCE,
    hosted::{connect, database, error_of, has_transaction_lock, in_memory, touch},
};
use zklock_testkit::{Postgres, wait_until};

/// Repeats `call` with longer timeouts until its transaction begins in time, and returns its error.
async fn error_after_begin(call: impl AsyncFn(Duration) -> Result<()>) -> Error {
    let mut timeout = Duration::from_millis(500);
    loop {
        match error_of(call(timeout).await) {
            Error::Database { .. } if timeout < PATIENCE => timeout *= 2,
            error => return error,
        }
    }
}

/// Waits until `query` returns a row.
async fn until_found(server: &Postgres, url: &str, query: &str) {
    wait_until(PATIENCE, query, async || !server.sql(url, query).await.unwrap().is_empty()).await.unwrap();
}
