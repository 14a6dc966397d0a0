//! Builds the errors that many modules report, and the errors that users need in their tests.

use std::time::Duration;

use super::{Cause, Error, ErrorFacts, LostReason};
use crate::path::LockPath;

impl Error {
    /// Builds an error for a test of your own error handling. `kind` is one of the names that
    /// [`kind`](Self::kind) returns.
    ///
    /// The fields have sample values, and `rolled_back` is `true`. A test can overwrite them:
    ///
    /// ```
    /// # use zklock_runtime as zklock;
    /// use zklock::Error;
    ///
    /// assert_eq!(Error::for_test("busy").http_status(), 423);
    ///
    /// let mut error = Error::for_test("lost");
    /// if let Error::Lost { rolled_back, .. } = &mut error {
    ///     *rolled_back = false;
    /// }
    /// assert!(error.may_have_committed() && !error.is_retryable());
    /// ```
    ///
    /// # Panics
    ///
    /// Panics if no variant has that `kind`.
    #[track_caller]
    pub fn for_test(kind: &str) -> Self {
        let samples = samples();
        let Some(error) = samples.iter().find(|error| error.kind() == kind) else {
            let kinds: Vec<_> = samples.iter().map(Self::kind).collect();
            panic!("no error has the kind {kind:?}; the kinds are {kinds:?}");
        };
        error.clone()
    }

    pub(crate) fn busy(path: LockPath, waited: Duration, holder: Option<String>) -> Self {
        Self::Busy { path, waited, holder, outcome: ErrorFacts::PLAIN }
    }

    /// Builds a `Lost` error that claims no rollback.
    pub(crate) fn lost(path: LockPath, reason: LostReason) -> Self {
        Self::Lost { path, reason, rolled_back: false, outcome: ErrorFacts::PLAIN }
    }

    pub(crate) fn fenced(path: LockPath) -> Self {
        Self::Fenced { path, outcome: ErrorFacts::PLAIN }
    }

    /// Builds a `NotCommitted` error that claims a rollback.
    pub(crate) fn not_committed(path: LockPath, source: Cause) -> Self {
        Self::NotCommitted { path, rolled_back: true, source, outcome: ErrorFacts::PLAIN }
    }

    pub(crate) fn commit_unknown(path: LockPath, source: Cause) -> Self {
        Self::CommitUnknown { path, source, outcome: ErrorFacts::PLAIN }
    }

    /// Builds the error for a transaction that is known to have ended before zklock could commit it.
    pub(crate) fn ended(path: LockPath, source: Cause) -> Self {
        Self::TransactionEnded { path, source, outcome: ErrorFacts::PLAIN }
    }

    /// Builds the error for a transaction that may have ended early, because `source` kept zklock from checking. The
    /// message does not blame the body.
    pub(crate) fn interrupted(path: LockPath, source: Cause) -> Self {
        let mut error = Self::ended(path, source);
        error.facts_mut().ending = Some(super::facts::Ending::Unchecked);
        error
    }

    pub(crate) fn invalid_path(path: String, argument: Option<String>, reason: String) -> Self {
        Self::InvalidPath { path, argument, reason, outcome: ErrorFacts::PLAIN }
    }

    pub(crate) fn invalid_key(key: String, argument: Option<String>, reason: String) -> Self {
        Self::InvalidKey { key, argument, reason, outcome: ErrorFacts::PLAIN }
    }

    /// Builds a `WrongKind` error. Unless `found` ends with advice, the error needs a [`Topic`](super::Topic).
    pub(crate) fn wrong_kind(path: LockPath, found: String) -> Self {
        Self::WrongKind { path, found, outcome: ErrorFacts::PLAIN }
    }

    pub(crate) fn unavailable(servers: String, waited: Duration, source: impl Into<Option<Cause>>) -> Self {
        Self::Unavailable { servers, waited, source: source.into(), outcome: ErrorFacts::PLAIN }
    }

    pub(crate) fn refused(path: Option<LockPath>, reason: String) -> Self {
        Self::Refused { path, reason, outcome: ErrorFacts::PLAIN }
    }

    pub(crate) fn closed() -> Self {
        Self::Closed { outcome: ErrorFacts::PLAIN }
    }

    /// Logs a state that zklock considers impossible, and builds the error with which the call fails instead of panicking.
    #[cold]
    pub(crate) fn internal(state: impl Into<String>) -> Self {
        let error = Self::Internal { reason: state.into(), outcome: ErrorFacts::PLAIN };
        crate::logging::log!(error: %error, "a call has failed because of a bug in zklock");
        error
    }

    pub(crate) fn config(reason: impl Into<String>) -> Self {
        Self::Config { reason: reason.into(), outcome: ErrorFacts::PLAIN }
    }

    /// Builds the error for a mistake in the settings of a connection, such as those of TLS.
    pub(crate) fn cannot_connect(server: &str, mistake: impl std::fmt::Display) -> Self {
        Self::config(format!("cannot connect to {server}: {mistake}"))
    }

    pub(crate) fn backend(
        path: Option<LockPath>,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        Self::Backend { path, source: Cause::new(source), outcome: ErrorFacts::PLAIN }
    }

    /// Builds the error for a database that has failed before the body. The result is `Config` if the TLS settings
    /// of the application's pool are wrong.
    pub(crate) fn database(path: LockPath, source: Cause) -> Self {
        #[cfg(any(feature = "postgres", feature = "mysql"))]
        if let Some(mistake) = source.inner().downcast_ref().and_then(Cause::tls_mistake) {
            return Self::cannot_connect("the database", mistake);
        }
        Self::Database { path, source, outcome: ErrorFacts::PLAIN }
    }
}

/// Returns one error of each variant.
pub(super) fn samples() -> Vec<Error> {
    let path = LockPath::sample;
    let text = || "a sample".to_owned();
    let source = || Cause::new(text());
    let time = Duration::from_secs(5);

    vec![
        Error::busy(path(), time, None),
        Error::Overrun { path: path(), held: time, rolled_back: true, outcome: ErrorFacts::PLAIN },
        Error::lost(path(), LostReason::SessionExpired).with_rolled_back(true),
        Error::fenced(path()),
        Error::ForeignFence { path: path(), theirs: text(), ours: text(), outcome: ErrorFacts::PLAIN },
        Error::not_committed(path(), source()),
        Error::commit_unknown(path(), source()),
        Error::ended(path(), source()),
        Error::invalid_path(text(), None, text()),
        Error::invalid_key(text(), None, text()),
        Error::KeyReused { path: path(), key: text(), reason: text(), outcome: ErrorFacts::PLAIN },
        Error::JobFailed { path: path(), attempts: 1, interrupted: false, outcome: ErrorFacts::PLAIN },
        Error::wrong_kind(path(), text()),
        Error::Deadlock { path: path(), cycle: vec![path()], outcome: ErrorFacts::PLAIN },
        Error::NestedTransaction {
            path: path(),
            outer: "outer",
            reason: "a sample",
            outcome: ErrorFacts::PLAIN,
        },
        Error::NotInstalled { what: "a sample", outcome: ErrorFacts::PLAIN },
        Error::unavailable(text(), time, None),
        Error::refused(None, text()),
        Error::closed(),
        Error::config(text()),
        Error::backend(None, text()),
        Error::FenceTable { source: source(), outcome: ErrorFacts::PLAIN },
        Error::database(path(), source()),
        Error::Overloaded { path: path(), max_calls: 100, outcome: ErrorFacts::PLAIN },
        Error::Internal { reason: text(), outcome: ErrorFacts::PLAIN },
    ]
}
