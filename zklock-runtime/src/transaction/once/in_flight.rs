//! Detects a `once` call that is nested inside a call with the same key.

use std::sync::{Arc, Mutex, PoisonError};

use super::Once;

/// The keys of this process whose bodies are running, each with the id of its transaction's
/// connection.
static IN_FLIGHT: Mutex<Vec<(usize, Arc<Once>)>> = Mutex::new(Vec::new());

/// Registers a key whose call has no result yet, until this value is dropped. Within one
/// transaction, the record alone does not show whether its call is still running or has finished.
#[derive(Debug)]
pub(crate) struct InFlight(u64);

impl InFlight {
    pub(crate) fn new(connection: usize, once: Arc<Once>) -> Self {
        let number = once.number;
        in_flight().push((connection, once));
        Self(number)
    }

    /// Returns whether a call with the same key is running on `connection`, which means that the
    /// new call is nested inside it.
    pub(crate) fn is_around(connection: usize, once: &Once) -> bool {
        in_flight()
            .iter()
            .any(|(on, other)| *on == connection && other.template == once.template && other.key == once.key)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut in_flight = in_flight();
        if let Some(index) = in_flight.iter().position(|(_, once)| once.number == self.0) {
            in_flight.swap_remove(index);
        }
    }
}

fn in_flight() -> std::sync::MutexGuard<'static, Vec<(usize, Arc<Once>)>> {
    IN_FLIGHT.lock().unwrap_or_else(PoisonError::into_inner)
}
