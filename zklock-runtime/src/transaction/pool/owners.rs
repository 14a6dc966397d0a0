//! Remembers which fence tables have accepted or refused the lock store. `fence::owner` decides that.

use std::collections::HashMap;

use crate::{sync::Mutex, token::Ensemble};

/// The location of the table that the pool's own connections use. The application's transactions can use other
/// tables, whose locations are any other texts that tell them apart.
pub(crate) const OWN_TABLE: &str = "";

/// How many tables are remembered for one pool. A forgotten table is checked again.
const MOST_TABLES: usize = 16 * 1024;

/// The id of the accepted store for each location, or `None` if the table has refused the store. The id changes
/// when the store loses its data.
#[derive(Default)]
pub(crate) struct Owners(Mutex<HashMap<String, Option<[u8; 16]>>>);

impl Owners {
    pub(crate) fn has_accepted(&self, location: &str, ensemble: [u8; 16]) -> bool {
        self.0.lock().get(location) == Some(&Some(ensemble))
    }

    pub(crate) fn has_refused(&self, location: &str) -> bool {
        self.0.lock().get(location) == Some(&None)
    }

    /// Returns whether any table has accepted the store, or `None` if none has been checked.
    pub(crate) fn has_any_accepted(&self) -> Option<bool> {
        let tables = self.0.lock();
        (!tables.is_empty()).then(|| tables.values().any(Option::is_some))
    }

    pub(crate) fn accept(&self, location: &str, ensemble: Ensemble) {
        self.insert(location, Some(ensemble.to_bytes()));
    }

    /// Returns `false` if the table had already refused the store.
    pub(crate) fn refuse(&self, location: &str) -> bool {
        self.insert(location, None)
    }

    pub(crate) fn forget(&self, location: &str) {
        self.0.lock().remove(location);
    }

    /// Makes the next call check its table again, after a fence row has shown that the owner may have changed.
    pub(crate) fn forget_accepted(&self) {
        self.0.lock().retain(|_, store| store.is_none());
    }

    fn insert(&self, location: &str, store: Option<[u8; 16]>) -> bool {
        let mut tables = self.0.lock();
        if tables.len() >= MOST_TABLES {
            tables.clear();
        }
        tables.insert(location.to_owned(), store) != Some(store)
    }
}
