use std::error::Error as StdError;
use std::fmt;
use std::io;
use std::time::Duration;

/// An error from a server, a proxy or a helper of this crate.
///
/// The message says what went wrong and, where possible, how to fix it. A server that is not
/// installed is an error too, so that no test is skipped silently.
///
/// `Debug` prints the same message as `Display`, because a test that returns an error is reported
/// with `Debug`.
#[non_exhaustive]
pub enum Error {
    /// A required program is not installed.
    NotInstalled {
        /// The name of the missing program, such as `ZooKeeper`.
        what: &'static str,
        /// How to install the program, or how to point to an installation in an unusual location.
        how: &'static str,
    },
    /// The server is installed but failed to start.
    Start {
        /// The name of the server.
        server: &'static str,
        /// Why the start is considered to have failed.
        reason: String,
        /// The last lines of the server's log.
        log: String,
    },
    /// An environment variable selected an external server, which tests cannot pause, kill or wipe.
    NotOurs {
        /// The name of the server.
        server: &'static str,
        /// The environment variable that selected the external server.
        variable: &'static str,
    },
    /// A condition did not become true before its deadline.
    Deadline {
        /// A description of the condition.
        waited_for: String,
        /// How long the caller waited.
        waited: Duration,
    },
    /// A server returned an error or an unexpected reply.
    Answer {
        /// A description of the request.
        asked: String,
        /// The reply.
        answer: String,
    },
    /// An I/O operation failed.
    Io {
        /// A description of the operation.
        doing: String,
        /// The underlying error.
        source: io::Error,
    },
}

impl Error {
    pub(crate) fn io(doing: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let doing = doing.into();
        move |source| Self::Io { doing, source }
    }

    /// Like [`io`](Self::io), for the errors of other libraries.
    #[cfg(feature = "torture")]
    pub(crate) fn other<E: StdError + Send + Sync + 'static>(
        doing: impl Into<String>,
    ) -> impl FnOnce(E) -> Self {
        move |source| Self::io(doing)(io::Error::other(source))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotInstalled { what, how } => write!(f, "{what} is not installed: {how}"),
            Self::Start { server, reason, log } => {
                write!(f, "{server} failed to start: {reason}; its log ends with:\n{log}")
            }
            Self::NotOurs { server, variable } => write!(
                f,
                "{variable} selects an external {server} server, which tests cannot pause, kill or wipe; \
                 unset {variable} to let the tests start their own server"
            ),
            Self::Deadline { waited_for, waited } => {
                write!(f, "timed out after {waited:?} waiting for {waited_for}")
            }
            Self::Answer { asked, answer } => write!(f, "unexpected result for {asked}: {answer}"),
            Self::Io { doing, source } => write!(f, "error while {doing}: {source}"),
        }
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match self {
            Self::Io { source, .. } => Some(source),
            _ => None,
        }
    }
}
