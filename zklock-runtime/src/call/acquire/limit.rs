//! Refuses a new call that exceeds `max_calls`, or that could not get its turn within its `wait`.

use std::time::Duration;

use super::{LockRequest, Trace, Via, is_new_call};
use crate::{
    call_limit::CallPermit,
    error::{Error, ErrorFacts, Topic},
    kind::Kind,
    observe::log,
    path::LockPath,
};

impl LockRequest {
    /// Returns the call's permit for `max_calls`, or `None` if the call needs none. A refusal is reported as a
    /// finished call.
    pub(crate) fn take_permit(&self, via: &Via) -> Result<Option<CallPermit>, Error> {
        let crowded = self.hopeless_queue(via);
        let limit = self.locks.call_limit();
        if crowded.is_none() && limit.is_none() {
            return Ok(None);
        }
        // During a shutdown, a new call must get `Error::Closed` instead.
        if self.written.skips_max_calls || self.locks.is_stopping() || !is_new_call() {
            return Ok(None);
        }

        let permit = if let Some((path, topic)) = crowded {
            Err(self.overloaded(path, topic))
        } else {
            let joins = matches!(via, Via::Join);
            let admitted = limit.map(|limit| limit.admit(&self.paths, self.options.kind, joins));
            admitted.transpose().inspect_err(|error| self.warn_of_refusal(error))
        };
        permit.map_err(|error| Trace::start(self, None).fail(&self.locks, error))
    }

    /// Returns the path and the kind of a queue that moves too slowly for this call, if there is one.
    fn hopeless_queue(&self, via: &Via) -> Option<(&LockPath, Topic)> {
        #[cfg(feature = "sqlx")]
        if let Via::Pool(route) = via
            && self.parking_limit(&route.queue).is_some_and(|limit| route.queue.exceeds(limit))
        {
            return Some((self.paths.first(), Topic::PoolQueue));
        }

        // A try does not queue, readers are served together, and a joined call continues its transaction's work.
        let wait = self.options.wait.filter(|wait| *wait > Duration::ZERO)?;
        if self.options.kind == Kind::Read || matches!(via, Via::Join) {
            return None;
        }
        let path = self.locks.wait_graph().hopeless_path(&self.paths, wait)?;
        Some((path, Topic::LockQueue))
    }

    /// Returns the error for a call that cannot get its turn in the queue that `topic` names.
    pub(super) fn overloaded(&self, path: &LockPath, topic: Topic) -> Error {
        let max_calls = self.locks.call_limit().map_or(usize::MAX, |limit| limit.max_calls);
        let error =
            Error::Overloaded { path: path.clone(), max_calls, outcome: ErrorFacts::PLAIN }.about(topic);
        self.warn_of_refusal(&error);
        error
    }

    fn warn_of_refusal(&self, error: &Error) {
        if self.locks.refusal_warning().try_pass(self.locks.clock().now()) {
            log!(warn: function = self.options.function, %error,
                "zklock is refusing calls; this is logged at most once a minute");
        }
    }
}
