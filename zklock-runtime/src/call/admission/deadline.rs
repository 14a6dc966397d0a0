//! The end of a call's wait (G13).

use std::time::Duration;

use crate::{
    background::clock::Tick,
    call::{
        acquire::LockRequest,
        chain,
        nested_wait::{self, Wait},
    },
};

/// The time until which a call may wait for its lock and its fence rows.
#[derive(Debug)]
pub(crate) struct Deadline {
    pub(super) asked: Tick,
    /// The end of `wait`. This time is computed on first use, because that visits all enclosing locks.
    wait_ends: Option<Tick>,
    granted: Tick,
    /// How long the call may wait after its first grant, even if its `wait` is shorter, or `None` for
    /// no limit. A `transactional` call may wait for its fence rows until its `timeout`, as its body may
    /// for any other row. The extension is zero for all other calls.
    pub(crate) extension: Option<Duration>,
}

impl Deadline {
    /// Returns the deadline of a call that has just been granted `request`, which it made at `asked`.
    pub(crate) fn extended(request: &LockRequest, asked: Tick) -> Self {
        let granted = request.locks.clock().now();
        Self { asked, wait_ends: None, granted, extension: request.options.timeout }
    }

    /// Returns a deadline that is never extended.
    #[cfg(feature = "postgres")]
    pub(crate) fn strict(asked: Tick, until: Tick) -> Self {
        Self { asked, wait_ends: Some(until), granted: asked, extension: Some(Duration::ZERO) }
    }

    pub(super) fn end(&mut self, request: &LockRequest) -> Tick {
        if request.is_try() { self.asked } else { self.wait_ends(request).max(self.extension_ends()) }
    }

    /// Returns whether the call may wait for longer than its `wait`.
    pub(super) fn is_extended(&mut self, request: &LockRequest) -> bool {
        !request.is_try()
            && self.extension != Some(Duration::ZERO)
            && self.extension_ends() > self.wait_ends(request)
    }

    pub(super) fn limit_extension(&mut self, limit: Duration) {
        self.extension = Some(self.extension.map_or(limit, |extension| extension.min(limit)));
    }

    fn extension_ends(&self) -> Tick {
        self.extension.map_or(Tick::NEVER, |extension| self.granted + extension)
    }

    fn wait_ends(&mut self, LockRequest { paths, options, written, .. }: &LockRequest) -> Tick {
        *self.wait_ends.get_or_insert_with(|| {
            let wait = Wait { limit: options.wait, is_default: written.wait_is_default };
            nested_wait::wait_until(wait, self.asked, paths.first(), chain::current().as_deref())
        })
    }
}
