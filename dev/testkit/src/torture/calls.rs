//! The operations that holders run: take a lock, read or increment its counter, and release the
//! lock.
//!
//! `work` draws the plan of an operation, and [`run`] picks its locked function from `increments`,
//! `transfers` or `nested`. Those functions share the bodies in `runner`.

mod failure;
mod increments;
mod nested;
mod runner;
mod transfers;
mod work;

use std::sync::Arc;

use zklock::Error;

use self::failure::Failure;
pub(super) use self::runner::Runner;
use self::work::Ending;
pub(super) use self::work::{Nesting, Work};
use super::event::{LockKind, Outcome, What};
use super::log::now;
use super::paths::ACCOUNTS;

/// Runs one operation, logs its events and returns its outcome.
pub(super) async fn run(runner: &Arc<Runner>, work: Work) -> Outcome {
    let (plan, Work { ending, cancel_after, .. }) = (work.clone(), work.clone());
    runner.asks(&work);
    let shared = runner.clone();
    // Run the body as a separate task, so that a panic in the body does not unwind this task.
    let mut body = tokio::spawn(async move {
        let runner = shared;
        match (work.increments, work.fair) {
            _ if work.nesting.is_some() => nested::run(&runner, &work).await,
            (true, _) if ACCOUNTS.contains(&work.path) => transfers::run(&runner, &work).await,
            (true, _) if work.kind == LockKind::Write => increments::as_writer(&runner, &work).await,
            (true, _) if work.kind == LockKind::Ttl => increments::with_ttl(&runner, &work).await,
            (true, true) => increments::fairly(&runner, &work).await.map(drop),
            (true, false) => increments::unfairly(&runner, &work).await.map(drop),
            (false, _) => runner.read(&work).await,
        }
    });
    let done = match cancel_after {
        None => (&mut body).await,
        Some(after) => {
            tokio::select! {
                done = &mut body => done,
                () = tokio::time::sleep(after) => {
                    runner.log_all(now(), &plan, &What::Leaving);
                    body.abort();
                    (&mut body).await
                }
            }
        }
    };
    let (outcome, detail) = match done {
        Ok(Ok(())) => (Outcome::Ok, String::new()),
        // The body caused this error itself by abandoning a COPY, so the error needs no fault
        // as a cause.
        Ok(Err(Failure::Lock(Error::NotCommitted { .. }))) if ending == Ending::AbandonedCopy => {
            (Outcome::RolledBack, String::new())
        }
        Ok(Err(failure)) => failure.outcome(),
        Err(error) if error.is_panic() => (Outcome::Panicked, String::new()),
        Err(_) => (Outcome::Cancelled, String::new()),
    };
    runner.log_all(now(), &plan, &What::End { outcome, detail });
    outcome
}
