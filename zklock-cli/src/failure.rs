//! The error type of all commands, and the exit codes.

use std::{fmt, io};

use crate::{spelling, usage};

/// The exit codes. Scripts depend on them, so they must not change. The codes from 124 to 127 have
/// the same meanings as in timeout(1).
pub(crate) mod code {
    /// A command other than `run` failed.
    pub(crate) const FAILED: u8 = 1;
    /// The command line is invalid. clap uses the same code.
    pub(crate) const USAGE: u8 = 2;
    /// The lock was not granted in time. This is `EX_TEMPFAIL` of sysexits(3).
    pub(crate) const BUSY: u8 = 75;
    /// Earlier runs of a job with `--once-per` have used up this period's attempts without success.
    pub(crate) const JOB_FAILED: u8 = 122;
    /// The lock was lost while the child was running.
    pub(crate) const LOST: u8 = 123;
    /// The child exceeded `--timeout`.
    pub(crate) const OVERRUN: u8 = 124;
    /// `run` itself failed. It does not use `FAILED`, because many programs exit with that code.
    pub(crate) const RUN_FAILED: u8 = 125;
    /// The child's program exists but cannot be executed.
    pub(crate) const CANNOT_EXECUTE: u8 = 126;
    /// The child's program does not exist.
    pub(crate) const NOT_FOUND: u8 = 127;
}

/// The reason why a command failed.
#[derive(Debug)]
pub(crate) struct Failure {
    kind: &'static str,
    message: String,
    /// SQL that corrects the cause. It is printed with its line breaks, so that it can be pasted.
    sql: Option<String>,
    code: Option<u8>,
}

impl Failure {
    /// Creates a failure. `kind` is a short, stable name that `--json` prints beside the message.
    pub(crate) fn new(kind: &'static str, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), sql: None, code: None }
    }

    /// Creates a failure for a mistake in the command line that clap cannot detect.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new("usage", message).with_code(code::USAGE)
    }

    /// Returns a function for `map_err` that reports "cannot `action`" with the system's reason.
    pub(crate) fn io(action: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::new("io", format!("cannot {action}: {error}"))
    }

    pub(crate) fn with_code(self, code: u8) -> Self {
        Self { code: Some(code), ..self }
    }

    pub(crate) fn kind(&self) -> &'static str {
        self.kind
    }

    pub(crate) fn sql(&self) -> Option<&str> {
        self.sql.as_deref()
    }

    /// Returns the exit code, or `None` if the command's general failure code applies.
    pub(crate) fn code(&self) -> Option<u8> {
        self.code
    }
}

impl From<zklock::Error> for Failure {
    fn from(error: zklock::Error) -> Self {
        let text = error.to_string();
        if let zklock::Error::InvalidPath { path, .. } = &error
            && let Some(hint) =
                usage::advice_for_address(path).map(str::to_owned).or_else(|| spelling::hint(path))
        {
            return Self::new(error.kind(), format!("{text}; {hint}"));
        }

        let may_have_sql = matches!(error, zklock::Error::Config { .. } | zklock::Error::Refused { .. });
        if let Some((message, sql)) = text.split_once(":\n")
            && may_have_sql
        {
            // A client runs pasted SQL only when it sees the final semicolon.
            let is_complete =
                sql.lines().last().is_some_and(|last| last.ends_with(';') || last.starts_with("--"));
            let sql = Some(if is_complete { sql.to_owned() } else { format!("{sql};") });
            Self { sql, ..Self::new(error.kind(), format!("{message}:")) }
        } else {
            Self::new(error.kind(), text)
        }
    }
}

impl std::error::Error for Failure {}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}
