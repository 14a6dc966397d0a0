use std::env;

use zklock_fixtures::{Outcome, child::ROLE};

use crate::moving_stores;

#[test]
#[ignore = "the entry point of a child process"]
fn child() -> Outcome {
    let Ok(role) = env::var(ROLE) else { return Ok(()) };
    match role.as_str() {
        #[cfg(feature = "diesel-2")]
        "migrate" => crate::diesel_migration::child(),
        "move" => {
            let runtime =
                tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
            runtime.block_on(moving_stores::child())
        }
        role => Err(format!("{role:?} is no role").into()),
    }
}
