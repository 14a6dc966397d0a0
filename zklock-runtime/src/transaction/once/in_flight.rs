//! Detects a `once` call that is nested inside a call with the same key.

use std::sync::Arc;

use crate::{sync::Mutex, transaction::once_key::Once};

/// The idempotency keys of the `once` calls that are running in this process. Each key is paired with
/// the id of the connection that its transaction uses. The list is process-wide, because a nested
/// call may use another `Locks`, and sqlx's connection has no field for the keys.
static IN_FLIGHT: Mutex<Vec<(usize, Arc<Once>)>> = Mutex::new(Vec::new());

/// Marks an idempotency key as in use by a running call, until this value is dropped.
///
/// A second call in the same transaction finds the key's record whether or not the first call has
/// finished. This mark tells the second call that the first one is still running.
#[derive(Debug)]
pub(crate) struct InFlight(Arc<Once>);

impl InFlight {
    pub(crate) fn new(connection: usize, once: Arc<Once>) -> Self {
        IN_FLIGHT.lock().push((connection, once.clone()));
        Self(once)
    }

    /// Returns whether a call with the same key is running on `connection`, which means that the
    /// new call is nested inside it.
    pub(crate) fn is_around(connection: usize, once: &Once) -> bool {
        IN_FLIGHT
            .lock()
            .iter()
            .any(|(on, other)| *on == connection && other.template == once.template && other.key == once.key)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut in_flight = IN_FLIGHT.lock();
        if let Some(index) = in_flight.iter().position(|(_, once)| Arc::ptr_eq(once, &self.0)) {
            in_flight.swap_remove(index);
        }
    }
}
