//! What transactions have revealed about the database of one pool. A wrong hint costs time, and never
//! causes a wrong result.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use super::shortcut::Shortcut;
use crate::sync::Mutex;

#[derive(Default)]
pub(crate) struct Hints {
    /// The default isolation level, which a role, a database or the pool can configure. The value is
    /// `UNKNOWN`, `LESS` or `SERIALIZABLE`.
    default_isolation: AtomicU8,
    /// Whether the server has refused `client_connection_check_interval`, which some operating systems
    /// do not support.
    pub(super) refuses_client_check: AtomicBool,
    /// The physical address (`ctid`) at which a joined transaction has last seen the floor row.
    pub(super) floor_address: Mutex<Option<String>>,
    pub(super) shortcut: Shortcut,
}

const UNKNOWN: u8 = 0;
const LESS: u8 = 1;
const SERIALIZABLE: u8 = 2;

impl Hints {
    pub(super) fn default_may_be_serializable(&self) -> bool {
        self.default_isolation.load(Ordering::Relaxed) != LESS
    }

    /// Learns from one transaction whether the default isolation level is SERIALIZABLE. If that level
    /// `was_expected` and the transaction had another one, or the reverse, then the transaction used the
    /// default level and zklock guessed it wrong.
    pub(super) fn record_isolation(&self, was_expected: bool, is_serializable: bool) {
        let default = &self.default_isolation;
        match (was_expected, is_serializable) {
            (false, true) => default.store(SERIALIZABLE, Ordering::Relaxed),
            // `SERIALIZABLE` stays, because the pool's connections may have different defaults.
            (true, false) => {
                let _ = default.compare_exchange(UNKNOWN, LESS, Ordering::Relaxed, Ordering::Relaxed);
            }
            (true, true) | (false, false) => {}
        }
    }
}
