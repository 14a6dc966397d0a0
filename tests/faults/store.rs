//! Where the locks of a case live.

use std::time::Duration;

use zklock::LocksBuilder;

use crate::support::{Outcome, again_with_locks_in_database, are_locks_in_database, chroot, patient};

/// Makes the locks of a shop, given the address of its database.
pub(crate) trait Store {
    fn locks(self, database: &str) -> LocksBuilder;
}

/// For a case that is about one store.
impl Store for LocksBuilder {
    fn locks(self, _: &str) -> LocksBuilder {
        self
    }
}

/// A chroot of its own on ZooKeeper; in the second run, the database of the transactions.
#[derive(Clone)]
pub(crate) struct AnyStore {
    zookeeper: Option<String>,
    grace: Duration,
}

pub(crate) async fn any_store() -> Outcome<AnyStore> {
    let zookeeper = if are_locks_in_database() { None } else { Some(chroot().await?.url()) };
    Ok(AnyStore { zookeeper, grace: Duration::from_secs(1) })
}

impl AnyStore {
    pub(crate) fn grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }
}

impl Store for &AnyStore {
    fn locks(self, database: &str) -> LocksBuilder {
        patient(self.zookeeper.as_deref().unwrap_or(database)).grace(self.grace)
    }
}

#[test]
fn the_same_holds_with_locks_in_the_database() {
    let cases = [
        "answers::",
        "cancelling::g05",
        "cancelling::g08",
        "commits::",
        "databases::g06",
        "databases::g12",
        "deadlock::",
        "endings::",
    ];
    again_with_locks_in_database(&cases, &[]);
}
