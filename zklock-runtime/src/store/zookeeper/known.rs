use std::sync::{Arc, Mutex, PoisonError};

use crate::token::Ensemble;

/// The servers that are known to be one ensemble, for all sessions of a `Locks`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Known(Arc<Mutex<(Option<Ensemble>, Vec<String>)>>);

impl Known {
    /// Those of `ensemble`: after the servers were wiped they have another id, and are asked anew.
    pub(super) fn servers<T>(&self, ensemble: Ensemble, look: impl FnOnce(&mut Vec<String>) -> T) -> T {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.0 != Some(ensemble) {
            *known = (Some(ensemble), Vec::new());
        }
        look(&mut known.1)
    }
}
