//! Passes the reason for a missing connection to the calls that give up waiting for it.

use std::sync::Arc;

use crate::{error::Cause, sync::Mutex};

/// The latest reason why a task that is still connecting has not succeeded. Clones share the value.
///
/// Such a task can retry or wait for longer than a call does, so its own error would come too late.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastCause(Arc<Mutex<Option<Cause>>>);

impl LastCause {
    pub(crate) fn set(&self, cause: Option<Cause>) {
        *self.0.lock() = cause;
    }

    pub(crate) fn get(&self) -> Option<Cause> {
        self.0.lock().clone()
    }
}
