use std::fmt;

/// A lock implementation or a baseline that the benchmark measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Contestant {
    /// A baseline that creates and deletes a node without locking anything.
    Raw,
    /// A baseline that sends only the requests of zklock's fair lock, without using zklock.
    Bare,
    /// zklock with `fair = true`.
    Zklock,
    /// zklock with `fair = false`.
    ZklockUnfair,
    /// The lock of the `zookeeper-client` crate.
    ClientLock,
    /// Curator's `InterProcessMutex`, with one object per thread.
    CuratorEach,
    /// Curator's `InterProcessMutex`, with one object shared by all threads.
    CuratorShared,
    Kazoo,
    Redis,
    Etcd,
    PostgresAdvisory,
    /// A trivial function without a lock.
    Plain,
    /// The trivial function under a lock that is acquired through the `Locks` API.
    ByHand,
    /// The trivial function with `#[zk_lock]`.
    Annotated,
    /// An sqlx transaction without a lock.
    PlainTransaction,
    /// An sqlx transaction inside a `#[zk_lock]` function that is not `transactional`.
    PlainTransactionUnderLock,
    /// A `#[zk_lock(transactional)]` function, with fencing and all other safety checks.
    Transactional,
}

/// The two ways to use Curator. Which one is faster depends on the workload.
pub(crate) const CURATOR: [Contestant; 2] = [Contestant::CuratorEach, Contestant::CuratorShared];

impl Contestant {
    pub(crate) const ALL: [Self; 17] = [
        Self::Raw,
        Self::Bare,
        Self::Zklock,
        Self::ZklockUnfair,
        Self::ClientLock,
        Self::CuratorEach,
        Self::CuratorShared,
        Self::Kazoo,
        Self::Redis,
        Self::Etcd,
        Self::PostgresAdvisory,
        Self::Plain,
        Self::ByHand,
        Self::Annotated,
        Self::PlainTransaction,
        Self::PlainTransactionUnderLock,
        Self::Transactional,
    ];

    /// Returns the name that is shown in tables.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Raw => "raw create + delete",
            Self::Bare => "bare requests of a lock",
            Self::Zklock => "zklock, fair",
            Self::ZklockUnfair => "zklock, unfair",
            Self::ClientLock => "zookeeper-client's lock",
            Self::CuratorEach => "Curator, a mutex each",
            Self::CuratorShared => "Curator, one mutex",
            Self::Kazoo => "kazoo",
            Self::Redis => "Redis SET NX",
            Self::Etcd => "etcd",
            Self::PostgresAdvisory => "PostgreSQL advisory lock",
            Self::Plain => "plain function",
            Self::ByHand => "lock by hand",
            Self::Annotated => "annotated function",
            Self::PlainTransaction => "sqlx begin, body, commit",
            Self::PlainTransactionUnderLock => "annotated, sqlx begin, body, commit",
            Self::Transactional => "annotated, transactional",
        }
    }

    /// Returns the name that `--skip` accepts, or `None` if this contestant cannot be skipped. Both
    /// uses of Curator share one name.
    pub(crate) fn peer(self) -> Option<&'static str> {
        match self {
            Self::ClientLock => Some("client-lock"),
            Self::CuratorEach | Self::CuratorShared => Some("curator"),
            Self::Kazoo => Some("kazoo"),
            Self::Redis => Some("redis"),
            Self::Etcd => Some("etcd"),
            Self::PostgresAdvisory => Some("postgres"),
            _ => None,
        }
    }

    /// Returns the name in a form that is valid as a command-line argument and as a node name.
    pub(crate) fn word(self) -> String {
        let letters = self.name().chars().filter(|letter| letter.is_ascii_alphanumeric() || *letter == ' ');
        letters.collect::<String>().to_lowercase().replace(' ', "-")
    }

    /// Returns `true` if the contestant uses the shared ZooKeeper servers and needs no server of
    /// its own.
    pub(crate) fn is_on_zookeeper(self) -> bool {
        !matches!(self, Self::Redis | Self::Etcd | Self::PostgresAdvisory)
    }
}

impl fmt::Display for Contestant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_share_a_word() {
        let mut words = Contestant::ALL.map(Contestant::word).to_vec();
        words.sort_unstable();
        words.dedup();
        assert_eq!(words.len(), Contestant::ALL.len());
        assert!(words.contains(&"curator-one-mutex".into()), "{words:?}");
    }
}
