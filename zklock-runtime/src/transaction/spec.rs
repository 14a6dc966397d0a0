//! The options of a transaction.

/// The options of `transactional(..)`, which the macro emits as a constant.
#[derive(Clone, Copy, Debug)]
pub struct TxSpec {
    /// The `isolation` option. `None` uses the connection's default level.
    pub isolation: Option<Isolation>,
    /// Whether `unfenced` was given, which skips the fence row.
    pub unfenced: bool,
    /// Whether `requires_new` was given, which allows a separate transaction inside another one.
    pub requires_new: bool,
}

/// A transaction isolation level. SQLite ignores it and is always serializable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// `READ UNCOMMITTED`
    ReadUncommitted,
    /// `READ COMMITTED`
    ReadCommitted,
    /// `REPEATABLE READ`
    RepeatableRead,
    /// `SERIALIZABLE`
    Serializable,
}

impl Isolation {
    /// Reads a level as a server shows it, such as `read committed` or `READ-COMMITTED`.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        let name = name.replace('-', " ");
        [Self::ReadUncommitted, Self::ReadCommitted, Self::RepeatableRead, Self::Serializable]
            .into_iter()
            .find(|level| level.sql().eq_ignore_ascii_case(&name))
    }

    /// Returns whether a transaction at this level can miss what others commit after its first read.
    pub(crate) fn has_snapshot(self) -> bool {
        matches!(self, Self::RepeatableRead | Self::Serializable)
    }

    pub(crate) fn sql(self) -> &'static str {
        match self {
            Self::ReadUncommitted => "READ UNCOMMITTED",
            Self::ReadCommitted => "READ COMMITTED",
            Self::RepeatableRead => "REPEATABLE READ",
            Self::Serializable => "SERIALIZABLE",
        }
    }
}
