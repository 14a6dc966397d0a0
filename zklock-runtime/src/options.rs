//! The resolved options of one lock request.

use std::time::Duration;

use crate::kind::Kind;

/// The options of one lock request. They come from the attribute or from a `Lock`, with the
/// defaults of the `Locks` already filled in.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockOptions {
    pub(crate) kind: Kind,
    /// How long the lock may be held. `None` means no limit.
    pub(crate) timeout: Option<Duration>,
    /// How long to wait for the lock. `None` means no limit, and zero means a single attempt.
    pub(crate) wait: Option<Duration>,
    /// The name of the function that requests the lock, which is shown to operators.
    pub(crate) function: &'static str,
}

/// What the attribute says about the lock of a call whose connection zklock cannot reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keeping {
    /// The function has no `until_commit`, so any enclosing `transactional` call keeps the lock.
    ByDefault,
    /// `until_commit` names a connection that zklock cannot use, so the call needs an enclosing `transactional` call.
    Required,
    /// The function is `blocking`, and so cannot await the fence of a kept lock.
    Impossible,
    /// The function has `ignore_transactions`.
    Never,
}
