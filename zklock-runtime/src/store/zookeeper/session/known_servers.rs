//! Remembers the IP addresses of the servers, and which have passed the ensemble check.

use std::sync::Arc;

use super::resolver::Resolver;
use crate::{sync::Mutex, token::Ensemble};

/// What all sessions of a `Locks` know about the servers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Known {
    pub(crate) resolver: Resolver,
    /// The servers that are known to belong to one ensemble.
    checked: Arc<Mutex<(Option<Ensemble>, Vec<String>)>>,
}

impl Known {
    /// Calls `look` with the known servers of `ensemble`. The list is reset when the id changes, as
    /// it does after the servers' data is wiped.
    pub(crate) fn servers<T>(&self, ensemble: Ensemble, look: impl FnOnce(&mut Vec<String>) -> T) -> T {
        let mut known = self.checked.lock();
        if known.0 != Some(ensemble) {
            *known = (Some(ensemble), Vec::new());
        }
        look(&mut known.1)
    }
}
