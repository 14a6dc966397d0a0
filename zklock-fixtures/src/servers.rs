use zklock::{Locks, LocksBuilder};
use zklock_testkit::{Chroot, ZooKeeper};

use super::Outcome;

/// Creates a new chroot on the shared ZooKeeper server.
pub(crate) async fn chroot() -> Outcome<Chroot> {
    Ok(ZooKeeper::shared().await?.chroot("faults").await?)
}

/// Returns a builder with no default limit on holding or waiting.
pub(crate) fn patient(url: &str) -> LocksBuilder {
    Locks::builder(url).identity("a tester").default_timeout(None).default_wait(None)
}
