//! Refuses the requests that cannot be a job.

use super::{
    Timing,
    period::Periods,
    rules::{JobKind, Rules},
};
use crate::{
    call::{
        acquire::{LockRequest, check_timeout},
        chain,
    },
    error::Error,
    kind::Kind,
    store::job::Record,
};

/// Returns the rules of a valid job.
pub(super) fn check(
    request: &LockRequest,
    timing: &Timing,
    attempts: u32,
    job_kind: JobKind,
) -> Result<Rules, Error> {
    let path = request.paths.first();
    let kind = request.options.kind;
    let frame = chain::current();
    check_timeout(path, request.options)?;

    let refusal = |problem: &str| Error::config(format!("job \"{path}\" {problem}"));
    let periods = Periods::new(timing).map_err(|problem| refusal(&problem))?;

    let problem = if !(1..=Record::MAX_ATTEMPTS).contains(&attempts) {
        &format!("has {attempts} attempts; choose between 1 and {}", Record::MAX_ATTEMPTS)
    } else if request.paths.iter().count() > 1 {
        "has several paths; give the job one path, and lock the others in its body"
    } else if kind != Kind::Fair {
        &format!("cannot use {kind}; create it with `mutex`, without `fair(false)` and `ttl`")
    } else if request.written.timeout_is_default {
        "needs a `timeout`, because the default is too short for most jobs; call `.timeout(..)` with ample \
         time before `.once_per(..)`"
    } else if frame.as_ref().is_some_and(|frame| frame.hold_of(request.locks.id(), path).is_some()) {
        "was called under a lock on its own path, but a job does not re-enter a lock; move the call out of \
         that lock, or give the job another path"
    } else if frame.is_some_and(|frame| frame.is_in_transaction()) {
        "was called inside a transaction, whose rollback would not undo the record of its success; move \
         the call out of that transaction, or use `once` for writes that must commit exactly once"
    } else {
        return Ok(Rules { periods, attempts, kind: job_kind });
    };

    Err(refusal(problem))
}
