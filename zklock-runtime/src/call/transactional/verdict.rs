//! The decision to commit or roll back.

use crate::{
    call::{granted::Call, run_body::Interrupted},
    error::Error,
};

/// A body's return value, together with the decision to commit or roll back.
#[derive(Debug)]
pub struct Verdict<R> {
    pub(crate) value: R,
    pub(crate) end: End,
}

/// How a transaction should end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Commit,
    RollBack,
    /// Roll back, because the body did not run and the value is the stored result of an earlier
    /// call.
    Repeat,
}

/// Decides from the body's `output` whether its transaction should commit. Fails if the body was
/// interrupted.
pub(crate) fn judge<R>(
    call: &Call,
    output: Result<R, Interrupted>,
    commits: impl FnOnce(&R) -> bool,
) -> Result<Verdict<R>, Error> {
    let value = output.map_err(|interrupted| interrupted.error(call.guard.hold()))?;
    let end = if commits(&value) { End::Commit } else { End::RollBack };
    Ok(Verdict { value, end })
}
