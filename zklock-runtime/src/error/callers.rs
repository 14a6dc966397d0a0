//! Links the error of an inner call to the transactional calls around it (G12).
//!
//! A body can return an inner call's error as its own. If a separate transaction inside that body has committed, as
//! with `requires_new`, a repeat of the enclosing call would commit that transaction again. The commit can also
//! follow the error, so the error shares a flag with each enclosing call, and reads those flags when it is asked.
//!
//! A public variant cannot gain a field, so the links are stored in the error's path, or else in its `Cause`.
//! `InvalidPath`, `InvalidKey`, `NotInstalled`, `Config`, `Closed` and a `Refused` without a path have neither.
//! Those errors are never retryable, but cannot report the commit.

#![cfg_attr(not(feature = "sqlx"), allow(dead_code, reason = "no database, no transaction"))]

use std::{
    panic::RefUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use super::{Cause, Error};

/// The link from an error to one enclosing call.
#[derive(Clone)]
pub(crate) struct Caller {
    /// Whether a transaction inside the call may have been committed before the error occurred.
    had_committed: bool,
    /// The call sets this flag if it fails after such a commit.
    has_failed_after_commit: Arc<dyn Flag>,
}

impl Caller {
    pub(crate) fn new(had_committed: bool, has_failed_after_commit: Arc<AtomicBool>) -> Self {
        Self { had_committed, has_failed_after_commit }
    }

    /// Returns whether a repeat of this call might commit an inner transaction a second time.
    pub(super) fn forbids_repeat(&self) -> bool {
        self.had_committed || self.has_failed_after_commit.is_set()
    }

    pub(super) fn is_same_call(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.has_failed_after_commit, &other.has_failed_after_commit)
    }
}

/// Hides an `AtomicBool` from clippy's `mutable_key_type`, which would otherwise warn of every map whose key is a
/// `LockPath`, also in the crates of users.
trait Flag: Send + Sync + RefUnwindSafe {
    fn is_set(&self) -> bool;
}

impl Flag for AtomicBool {
    fn is_set(&self) -> bool {
        self.load(Ordering::Acquire)
    }
}

impl Error {
    /// Links this error to `callers`.
    pub(crate) fn inside(mut self, callers: &[Caller]) -> Self {
        if callers.is_empty() {
            return self;
        }

        match &mut self {
            Self::Busy { path, .. }
            | Self::Overrun { path, .. }
            | Self::Lost { path, .. }
            | Self::Fenced { path }
            | Self::NotCommitted { path, .. }
            | Self::CommitUnknown { path, .. }
            | Self::TransactionEnded { path, .. }
            | Self::Deadlock { path, .. }
            | Self::ForeignFence { path, .. }
            | Self::KeyReused { path, .. }
            | Self::JobFailed { path, .. }
            | Self::WrongKind { path, .. }
            | Self::NestedTransaction { path, .. }
            | Self::Refused { path: Some(path), .. }
            | Self::Backend { path: Some(path), .. }
            | Self::Overloaded { path, .. }
            | Self::Database { path, .. } => path.add_callers(callers),
            Self::Backend { path: None, source } | Self::FenceTable { source } => source.add_callers(callers),
            Self::Unavailable { source, .. } => {
                source.get_or_insert_with(Cause::placeholder).add_callers(callers);
            }
            Self::InvalidPath { .. }
            | Self::InvalidKey { .. }
            | Self::NotInstalled { .. }
            | Self::Refused { path: None, .. }
            | Self::Closed
            | Self::Config { .. } => {}
        }
        self
    }

    pub(super) fn callers(&self) -> &[Caller] {
        match self {
            Self::Backend { path: None, source }
            | Self::FenceTable { source }
            | Self::Unavailable { source: Some(source), .. } => source.callers(),
            _ => self.path().map_or(&[], |path| path.callers()),
        }
    }

    /// Returns whether a repeat of an enclosing call might commit an inner transaction a second time.
    pub(super) fn follows_commit(&self) -> bool {
        self.callers().iter().any(Caller::forbids_repeat)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::path::{LockPath, list::Paths};

    #[test]
    fn g12_an_error_and_its_clones_learn_of_a_later_commit() {
        let unavailable =
            |source| Error::Unavailable { servers: String::new(), waited: Duration::ZERO, source };
        for error in [
            Error::Fenced { path: LockPath::new("/a").unwrap() },
            unavailable(None),
            unavailable(Some(Cause::new("connection refused"))),
            Error::Backend { path: None, source: Cause::new("out of memory") },
        ] {
            let flag = Arc::new(AtomicBool::new(false));
            let linked = error.clone().inside(&[Caller::new(false, flag.clone())]);
            let clone = linked.clone();
            assert_eq!(crate::is_retryable(&clone), error.is_retryable(), "{clone}");
            assert_eq!(clone.to_string(), error.to_string());
            assert!(!clone.may_have_committed(), "{clone}");

            flag.store(true, Ordering::Release);
            assert!(!crate::is_retryable(&clone) && clone.may_have_committed(), "{clone}");
            assert_eq!(linked.is_retryable(), error.is_retryable(), "{linked}");
        }
    }

    #[test]
    fn a_call_on_the_path_of_an_error_does_not_inherit_its_links() {
        let error = Error::Fenced { path: LockPath::new("/a").unwrap() };
        let error = error.inside(&[Caller::new(true, Arc::default())]);
        assert!(error.follows_commit());

        let path = || error.path().unwrap().clone();
        for paths in [Paths::from(path()), Paths::new([Ok(path())]).unwrap()] {
            assert!(!Error::Fenced { path: paths.first().clone() }.follows_commit());
        }
    }
}
