//! Where the locks of a case live.

use std::time::Duration;

use zklock::LocksBuilder;

use crate::support::{Outcome, are_locks_in_database, chroot, patient};

/// Makes the locks of a shop, given the address of its database.
pub(crate) trait Store {
    fn locks(self, database: &str) -> LocksBuilder;
}

/// For a case that has made its own settings.
impl Store for LocksBuilder {
    fn locks(self, _: &str) -> LocksBuilder {
        self
    }
}

/// A store apart from the data; in the second run, the database of the transactions.
#[derive(Clone)]
pub(crate) struct AnyStore {
    apart: Option<String>,
    grace: Duration,
}

/// In the first run, a chroot of its own on ZooKeeper.
pub(crate) async fn any_store() -> Outcome<AnyStore> {
    let url = if are_locks_in_database() { String::new() } else { chroot().await?.url() };
    Ok(AnyStore::first_at(&url))
}

/// In the first run, memory.
pub(crate) fn memory_or_database() -> AnyStore {
    AnyStore::first_at("memory:")
}

impl AnyStore {
    /// In the first run, the store at `url`.
    pub(crate) fn first_at(url: &str) -> Self {
        Self { apart: (!are_locks_in_database()).then(|| url.to_owned()), grace: Duration::from_secs(1) }
    }

    pub(crate) fn grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// The address of the locks, given that of the database.
    pub(crate) fn url<'a>(&'a self, database: &'a str) -> &'a str {
        self.apart.as_deref().unwrap_or(database)
    }
}

impl Store for &AnyStore {
    fn locks(self, database: &str) -> LocksBuilder {
        patient(self.url(database)).grace(self.grace)
    }
}
