//! The paths that the holders lock.

/// The lock paths of a run, each with a flag for whether it is fair. Each path has a counter of the
/// same name.
pub(super) const PATHS: [(&str, bool); 8] = [
    CROWDED,
    ("/fair/0", true),
    ("/fair/1", true),
    (WRAPPING, true),
    ("/plain/0", false),
    SHARED,
    WITH_TTL,
    KEPT,
];

/// The path on which read locks, write locks, semaphores and mutexes are mixed.
pub(super) const SHARED: (&str, bool) = ("/shared", true);

/// The path that is locked with a time to live, if the store supports that.
pub(super) const WITH_TTL: (&str, bool) = ("/lasting", true);

/// The most contended path. Its queue mixes several tasks of one process with tasks of other
/// processes.
pub(super) const CROWDED: (&str, bool) = ("/crowded", true);

/// The path whose ZooKeeper sequence counter is about to overflow.
pub(super) const WRAPPING: &str = "/wrapping";

/// The path that operations lock inside a transaction which has no lock of its own.
pub(super) const KEPT: (&str, bool) = ("/kept", true);

/// The paths of the accounts.
pub(super) const ACCOUNTS: [&str; 3] = ["/accounts/0", "/accounts/1", "/accounts/2"];
