//! Reports the start and the result of a lock request.

use std::{sync::Arc, time::Duration};

use super::LockRequest;
use crate::{
    background::clock::Tick,
    call_limit::CallPermit,
    error::Error,
    handle::{guard::Guard, locks::Locks},
    hold::Hold,
    observe::{CallInfo, CallSpan, Observed},
};

/// The tracing span and start time of one lock request.
pub(crate) struct Trace {
    span: CallSpan,
    pub(crate) asked: Tick,
    is_try: bool,
    timeout_is_default: bool,
}

impl Trace {
    /// Starts the tracing span for `request`, and notifies the observer. The span keeps `permit` until the
    /// call has finished.
    pub(crate) fn start(request: &LockRequest, permit: Option<CallPermit>) -> Self {
        let LockRequest { locks, paths, options, written } = request;
        let observed = locks.observer().map(|observer| Observed {
            observer: observer.clone(),
            call: CallInfo::new(paths.first(), options, written.template),
        });
        let span = CallSpan::start(paths, options, locks.clock(), permit, observed);

        let is_try = options.wait == Some(Duration::ZERO);
        Self { span, asked: locks.clock().now(), is_try, timeout_is_default: written.timeout_is_default }
    }

    pub(crate) fn finish(self, locks: Locks, hold: Result<Arc<Hold>, Error>) -> Result<Guard, Error> {
        #[cfg(feature = "sqlx")]
        if let Some(enclosing) = crate::call::chain::current() {
            enclosing.note_inner_wait(locks.clock().elapsed(self.asked));
        }

        match hold {
            Ok(hold) => {
                if !self.timeout_is_default {
                    hold.mark_timeout_as_written();
                }
                Ok(Guard::granted(hold, locks, self.span))
            }
            Err(error) => Err(self.fail(&locks, error)),
        }
    }

    /// Reports that the request has failed, and returns the error for the caller.
    pub(crate) fn fail(self, locks: &Locks, mut error: Error) -> Error {
        // The deadline counts from `asked`. A store starts to measure later, so it can report
        // less than `wait` for a call that has waited in full.
        if !self.is_try
            && let Error::Busy { waited, .. } = &mut error
        {
            *waited = locks.clock().elapsed(self.asked);
        }

        self.span.refused(&error);
        #[cfg(feature = "sqlx")]
        crate::observe::Refusal::keep(self.span);
        error
    }
}
