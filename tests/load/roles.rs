use std::env;

use zklock_fixtures::{Outcome, child::ROLE, counting};

use crate::{
    processes::{crowd, transfers},
    transaction_locks,
};

#[test]
#[ignore = "the entry point of a child process"]
fn child() -> Outcome {
    let Ok(role) = env::var(ROLE) else { return Ok(()) };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        match role.as_str() {
            "count" => counting::child().await,
            "crowd" => crowd::wait().await,
            "forms" => transaction_locks::child().await,
            "transfer" => transfers::child().await,
            role => Err(format!("{role:?} is no role").into()),
        }
    })
}
