//! Classifies errors by their kind, their path and their cause.

use super::Error;
use crate::path::LockPath;

impl Error {
    /// Returns a short name for the variant, such as `"busy"`, for use in logs and metrics. Unlike
    /// the messages, these names never change.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Busy { .. } => "busy",
            Self::Overrun { .. } => "overrun",
            Self::Lost { .. } => "lost",
            Self::Fenced { .. } => "fenced",
            Self::ForeignFence { .. } => "foreign fence",
            Self::NotCommitted { .. } => "not committed",
            Self::CommitUnknown { .. } => "commit unknown",
            Self::TransactionEnded { .. } => "transaction ended",
            Self::InvalidPath { .. } => "invalid path",
            Self::InvalidKey { .. } => "invalid key",
            Self::KeyReused { .. } => "key reused",
            Self::JobFailed { .. } => "job failed",
            Self::WrongKind { .. } => "wrong kind",
            Self::Deadlock { .. } => "deadlock",
            Self::NestedTransaction { .. } => "nested transaction",
            Self::NotInstalled { .. } => "not installed",
            Self::Unavailable { .. } => "unavailable",
            Self::Refused { .. } => "refused",
            Self::Closed { .. } => "closed",
            Self::Config { .. } => "config",
            Self::Backend { .. } => "backend",
            Self::FenceTable { .. } => "fence table",
            Self::Database { .. } => "database",
            Self::Overloaded { .. } => "overloaded",
            Self::Internal { .. } => "internal",
        }
    }

    /// Returns whether two failures to connect have the same class of cause. Their messages cannot be
    /// compared, because they contain durations and ports.
    pub(crate) fn has_similar_cause(&self, other: &Self) -> bool {
        let class = |error: &Self| {
            let reply = match error {
                Self::Unavailable { source: Some(cause), .. } => cause.reply(),
                _ => None,
            };
            (error.kind(), reply, error.blames_login())
        };
        class(self) == class(other)
    }

    /// Returns the lock path that this error concerns, if there is one.
    pub fn path(&self) -> Option<&LockPath> {
        match self {
            Self::Busy { path, .. }
            | Self::Overrun { path, .. }
            | Self::Lost { path, .. }
            | Self::Fenced { path, .. }
            | Self::ForeignFence { path, .. }
            | Self::NotCommitted { path, .. }
            | Self::CommitUnknown { path, .. }
            | Self::TransactionEnded { path, .. }
            | Self::KeyReused { path, .. }
            | Self::JobFailed { path, .. }
            | Self::WrongKind { path, .. }
            | Self::Deadlock { path, .. }
            | Self::NestedTransaction { path, .. }
            | Self::Overloaded { path, .. }
            | Self::Database { path, .. } => Some(path),
            Self::Refused { path, .. } | Self::Backend { path, .. } => path.as_ref(),
            Self::InvalidPath { .. }
            | Self::InvalidKey { .. }
            | Self::NotInstalled { .. }
            | Self::Unavailable { .. }
            | Self::Closed { .. }
            | Self::FenceTable { .. }
            | Self::Config { .. }
            | Self::Internal { .. } => None,
        }
    }
}
