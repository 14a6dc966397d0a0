//! Calls on a runtime that ends before the process does, or that runs only inside `block_on`.

mod cancelled;
mod commit_work;
mod recipes;

use tokio::runtime::{Builder, Runtime};
use zklock_fixtures::Outcome;

/// Returns a runtime like that of a worker of actix-web.
fn worker() -> Outcome<Runtime> {
    Ok(Builder::new_current_thread().enable_all().build()?)
}

/// Returns a runtime whose tasks also run outside `block_on`.
fn threaded() -> Outcome<Runtime> {
    Ok(Builder::new_multi_thread().worker_threads(1).enable_all().build()?)
}
