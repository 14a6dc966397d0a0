//! Gives an inner lock only what the earlier attempts of `retry` have left of their `wait` (G13).

use std::time::Duration;

use super::LockRequest;
use crate::call::chain;

/// If less than this is left of `wait`, a request tries once instead of waiting.
const SHORTEST_WAIT: Duration = Duration::from_millis(100);

/// Returns the `wait` of a request that has `rest` left. A slow store could not grant even a free lock in less time.
pub(crate) fn try_if_short(rest: Duration) -> Duration {
    if rest < SHORTEST_WAIT { Duration::ZERO } else { rest }
}

impl LockRequest {
    /// Shortens a default `wait`, unless the request only re-enters locks and so waits only for its own transaction.
    pub(super) fn share_wait(&mut self) {
        let Some(enclosing) = chain::current().filter(|_| self.written.wait_is_default) else { return };
        let Some(rest) = enclosing.rest_of_wait() else { return };

        let is_reentry = self.paths.iter().all(|path| enclosing.has_lock(self.locks.id(), path));
        if !is_reentry && self.options.wait.is_none_or(|wait| wait > rest) {
            self.options.wait = Some(try_if_short(rest));
        }
    }
}
