//! A check for the tests of lists.

use zklock::Locks;
use zklock_fixtures::{Outcome, soon};

pub(crate) async fn wait_until_free(locks: &Locks) -> Outcome {
    let lock_once = async |path: &str| soon(path, locks.mutex(path).acquire()).await?.release().await;
    tokio::try_join!(Box::pin(lock_once("/a")), Box::pin(lock_once("/b")), Box::pin(lock_once("/c")))?;
    Ok(())
}
