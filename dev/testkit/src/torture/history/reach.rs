/// The errors that a fault may cause, and in which processes. An error outside the reach of every
/// concurrent fault is a violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reach {
    /// The processes that may lose locks, or fail to get them because the lock store does not
    /// respond.
    pub locks: Affected,
    /// The processes whose transactions may be rolled back, be refused, or end with an unknown
    /// outcome.
    pub transactions: Affected,
    /// Whether transactions may find fence rows that were written under a different ensemble.
    pub ensembles: bool,
}

/// The set of processes that a fault affects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Affected {
    /// No process.
    None,
    /// The process with this name.
    One(String),
    /// All processes.
    All,
}

impl Reach {
    /// The reach of a fault that must not cause any error.
    pub const NOTHING: Self = Self { locks: Affected::None, transactions: Affected::None, ensembles: false };
    /// The reach of a fault in the database or in the network that leads to it.
    pub const DATABASE: Self = Self { transactions: Affected::All, ..Self::NOTHING };
    /// The reach of a fault in the lock store or in the network that leads to it. It includes
    /// transactions, because a holder that has lost its lock may block the next holder's
    /// transaction.
    pub const LOCKS: Self = Self { locks: Affected::All, ..Self::DATABASE };
    /// The reach of a fault after which the lock store has a new ensemble id.
    pub const ENSEMBLE: Self = Self { ensembles: true, ..Self::LOCKS };

    /// Returns the reach of a fault in one process. That process may lose its locks, and may block
    /// the transactions of all other processes.
    pub fn process(name: &str) -> Self {
        Self { locks: Affected::One(name.to_owned()), ..Self::DATABASE }
    }
}

impl Affected {
    pub(crate) fn include(&self, process: &str) -> bool {
        match self {
            Self::None => false,
            Self::One(name) => name == process,
            Self::All => true,
        }
    }
}
