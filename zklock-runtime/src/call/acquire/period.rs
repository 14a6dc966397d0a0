//! The option `at_least` while its call asks for the lock. `hold::at_least` keeps the lock afterwards.

use std::{collections::BTreeSet, panic::Location, time::Duration};

use super::LockRequest;
use crate::{observe::log, sync::Mutex};

/// The value of `at_least`, and the position in the user's code that has set it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Period {
    pub(crate) length: Duration,
    pub(crate) written_at: &'static Location<'static>,
}

impl Period {
    /// Warns once for each job if `request` would wait for the end of another call's period, although
    /// its author has not chosen a `wait`.
    pub(crate) fn check_wait(self, request: &LockRequest) {
        // The set is process-wide, because the warning is about source code. Its keys contain no path, so
        // it cannot grow with the traffic.
        static WARNED: Mutex<BTreeSet<(&Location<'_>, &str)>> = Mutex::new(BTreeSet::new());

        let LockRequest { paths, options, written, .. } = request;
        if self.length.is_zero() || !written.wait_is_default || options.wait == Some(Duration::ZERO) {
            return;
        }
        let is_new = WARNED.lock().insert((self.written_at, options.function));
        if is_new {
            log!(warn: path = %paths, function = options.function, location = %self.written_at,
                "this lock has `at_least` but no `wait`, so other callers may wait for the end of the period \
                and then repeat the work. To run a job once, write `wait = \"0s\"` or use `try_acquire`; if \
                the callers should take turns, write a longer `wait`");
        }
    }
}
