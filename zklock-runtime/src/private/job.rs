//! The steps of a function with `once_per` or `cron`, and of `zklock run --once-per`.

use std::{panic::Location, time::Duration};

use super::Request;
use crate::{
    api::job::OncePerJob,
    boxed::BoxFuture,
    call::job::{self, JobCall, JobKind, JobRun, Timing},
    error::Error,
};

/// The return type of a function with `once_per`.
#[diagnostic::on_unimplemented(
    message = "a function with `once_per` or `cron` must return `Result<(), E>`, but this one returns `{Self}`",
    label = "not a `Result<(), E>`",
    note = "a call that finds the job done does not run the body, so it has no value to return",
    note = "store the job's output in the body, or use `transactional` with `once`, which stores the result"
)]
pub trait JobResult {
    /// Returns the result of a call that has found another call's success.
    fn success() -> Self;

    /// Returns whether the body has succeeded.
    fn is_success(&self) -> bool;
}

#[diagnostic::do_not_recommend]
impl<E> JobResult for Result<(), E> {
    fn success() -> Self {
        Ok(())
    }

    fn is_success(&self) -> bool {
        self.is_ok()
    }
}

/// Waits until an annotated function may run its body. Returns `None` if another call has succeeded.
#[track_caller]
pub fn enter_job(
    request: Request,
    period: Duration,
    attempts: u32,
    kind: JobKind,
) -> BoxFuture<'static, Result<Option<JobRun>, Error>> {
    job::start(request.0, Some(Location::caller()), Timing::OncePer(period), attempts, kind, None)
}

#[cfg(feature = "cron")]
impl Request {
    /// Does the same as [`enter_job`] for a function with `cron`.
    #[track_caller]
    pub fn enter_cron_job(
        self,
        pattern: &str,
        zone: &str,
        attempts: u32,
        kind: JobKind,
    ) -> BoxFuture<'static, Result<Option<JobRun>, Error>> {
        let timing = Timing::Cron { pattern: pattern.to_owned(), zone: zone.to_owned() };
        job::start(self.0, Some(Location::caller()), timing, attempts, kind, None)
    }
}

/// Does the same as [`enter_job`] for the command, which supervises its child process itself.
/// After `Busy` or `Unavailable`, the command may continue the same `call` with another `Locks`.
pub fn start_job(job: OncePerJob, call: &JobCall) -> BoxFuture<'static, Result<Option<JobRun>, Error>> {
    job.start("zklock run", Some(call.clone()))
}
