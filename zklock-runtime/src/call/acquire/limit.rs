//! Decides which calls count towards `max_calls`, and reports a refusal.

use super::{LockRequest, Trace, Via, is_new_call};
use crate::{call_limit::CallPermit, error::Error, observe::log};

impl LockRequest {
    /// Returns the call's permit, or `None` if the call needs none. A refusal is reported as a finished call.
    pub(crate) fn take_permit(&self, via: &Via) -> Result<Option<CallPermit>, Error> {
        let Some(limit) = self.locks.call_limit() else { return Ok(None) };
        // During a shutdown, a new call must get `Error::Closed` instead.
        if self.written.skips_max_calls || self.locks.is_stopping() || !is_new_call() {
            return Ok(None);
        }

        limit
            .admit(&self.paths, self.options.kind, matches!(via, Via::Join))
            .map(Some)
            .inspect_err(|error| self.report_refusal(error))
    }

    fn report_refusal(&self, error: &Error) {
        if self.locks.refusal_warning().try_pass(self.locks.clock().now()) {
            log!(warn: function = self.options.function, %error,
                "`max_calls` is refusing calls; this is logged at most once a minute");
        }
        Trace::start(self, None).fail(&self.locks, error.clone());
    }
}
