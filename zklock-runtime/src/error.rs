use std::{convert::Infallible, error::Error as StdError, fmt, sync::Arc, time::Duration};

use crate::path::LockPath;

/// Why a locked call did not do its work, or may not have done it.
///
/// Each message says what happened, to which path, and what to do next. [`is_retryable`](Error::is_retryable) is true where
/// the call left nothing in the database and a later try may succeed. An [`Overrun`](Error::Overrun) is never retryable: the
/// same call would probably overrun again.
///
/// The message says the cause too, and [`source`](std::error::Error::source) gives it to be downcast. So print `{error}`: whoever
/// prints the chain of sources, as `{:#}` of anyhow does, reads the cause twice.
///
/// [`CommitUnknown`](Error::CommitUnknown) and [`TransactionEnded`](Error::TransactionEnded) leave it open whether what
/// the body wrote took effect; [`Overrun`](Error::Overrun) and [`Lost`](Error::Lost) say whether it was rolled back.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Error {
    /// The lock was not granted within `wait`. The body did not run.
    Busy {
        /// The path that was waited for.
        path: LockPath,
        /// How long it was waited for.
        waited: Duration,
        /// Who held it last, as far as that is known.
        holder: Option<String>,
    },
    /// The body ran into its hold limit (`timeout`). It was stopped, its transaction, if it had one, ended, and the
    /// lock released. Code that has a guard and does not run in [`Guard::run`](crate::Guard::run) is not stopped, only told.
    Overrun {
        /// The path that was held.
        path: LockPath,
        /// How long it was held.
        held: Duration,
        /// Whether nothing of what the body did is left: it had not begun yet, or all of it was in a transaction that is known
        /// to be rolled back. Else what it did before it was stopped stands, or may: where it had no transaction or had ended
        /// it by itself, where a call inside of it had one of its own, where the database did not answer in time.
        rolled_back: bool,
    },
    /// The lock was lost while the body ran. The body was stopped, and its transaction, if it had one, ended. As of
    /// [`Overrun`](Self::Overrun), that is not true of code beside a bare guard.
    Lost {
        /// The path that was held.
        path: LockPath,
        /// What took it.
        reason: LostReason,
        /// As of [`Overrun`](Self::Overrun).
        rolled_back: bool,
    },
    /// A newer holder of the path has already written; this transaction came too late and was rolled back.
    Fenced {
        /// The path that was held.
        path: LockPath,
    },
    /// The fence row of the path was written under another ensemble, whose tokens do not compare with ours.
    ForeignFence {
        /// The path that was held.
        path: LockPath,
        /// The ensemble that wrote the row.
        theirs: String,
        /// The ensemble that this process is connected to.
        ours: String,
    },
    /// The transaction is known not to have been committed.
    NotCommitted {
        /// The path that was held.
        path: LockPath,
        /// Whether all that the body did was in that transaction. Else a call inside of it had one of its own, and what that
        /// one did stands, or may; or, on MariaDB and MySQL, something was written to a table without transactions (`MyISAM`,
        /// `Aria`, `MEMORY`).
        ///
        /// On PostgreSQL it counts on a body that does not send `ROLLBACK` itself: if it does, writes on, and the connection
        /// breaks before that is noticed, what it wrote stands all the same.
        rolled_back: bool,
        /// Why.
        source: Cause,
    },
    /// COMMIT was sent and no answer came: it may or may not have happened. Look before you repeat the call; one with `once` is
    /// simply repeated, and [`is_retryable`](Error::is_retryable) then.
    CommitUnknown {
        /// The path that was held.
        path: LockPath,
        /// What cut the answer off.
        source: Cause,
    },
    /// The transaction had ended, or may have, before its COMMIT was sent: the body ended it with a COMMIT of its own or
    /// with DDL, or the database rolled it back and more statements followed, each of which took effect by itself. Look
    /// before you repeat the call.
    TransactionEnded {
        /// The path that was held.
        path: LockPath,
        /// How it was noticed.
        source: Cause,
    },
    /// The path, or a value put into it, cannot name a lock.
    InvalidPath {
        /// The path, template or value.
        path: String,
        /// The argument whose value is to blame, as it is written in the template.
        argument: Option<String>,
        /// What is wrong with it.
        reason: String,
    },
    /// What is to name the effect of a call with `once` is no key. The lock was not asked for.
    InvalidKey {
        /// The value.
        key: String,
        /// The argument that it comes from, as it is written in the annotation.
        argument: Option<String>,
        /// What is wrong with it.
        reason: String,
    },
    /// The `once` key was used for something else before: by another function, or with other parameters where `same` names
    /// them. Nothing was done now.
    KeyReused {
        /// The path that was held.
        path: LockPath,
        /// The key.
        key: String,
        /// What was different.
        reason: String,
    },
    /// The path is in use by another kind of lock (`fair` against `fair = false`), or stands above or below one that does not
    /// go with it: nothing can be locked below an unfair lock. Also: others declare another number of `permits`, or a reader
    /// asks for the write lock of its own path.
    WrongKind {
        /// The path asked for.
        path: LockPath,
        /// What was found there.
        found: String,
    },
    /// Waiting would never end: the holder waits, itself or through others, for a lock that this call chain holds.
    Deadlock {
        /// The path asked for.
        path: LockPath,
        /// The paths in the circle, in order.
        cycle: Vec<LockPath>,
    },
    /// A transactional function was called inside a transaction of another one in the same database.
    NestedTransaction {
        /// The path asked for.
        path: LockPath,
        /// The function whose transaction is open.
        outer: &'static str,
        /// Why that is not possible as written.
        reason: &'static str,
    },
    /// No [`Locks`](crate::Locks) is installed, and the annotation names none.
    NotInstalled {
        /// What is missing: a `Locks`, or a pool for the type of database.
        what: &'static str,
    },
    /// No server answered in time.
    Unavailable {
        /// The servers that were tried.
        servers: String,
        /// For how long.
        waited: Duration,
        /// What the last one said.
        source: Option<Cause>,
    },
    /// The servers answered, and refused: a wrong password, a missing right.
    Refused {
        /// The path asked for, where it was about one.
        path: Option<LockPath>,
        /// Which right is missing or which proof was not taken.
        reason: String,
    },
    /// This `Locks` was closed.
    Closed,
    /// What cannot work as it is set up or asked for: an address, an option, a missing fence table.
    Config {
        /// What is wrong, and what is possible.
        reason: String,
    },
    /// The lock server answered something that zklock cannot go on from.
    Backend {
        /// The path asked for, where it was about one.
        path: Option<LockPath>,
        /// What it answered.
        source: Cause,
    },
    /// The fence table could not be cleaned up or adopted.
    FenceTable {
        /// What the database answered.
        source: Cause,
    },
    /// The database refused, failed, or kept us waiting for the whole hold limit before the body ran; nothing was written.
    Database {
        /// The path that was held.
        path: LockPath,
        /// What it answered.
        source: Cause,
    },
}

impl Error {
    /// Whether this call surely left nothing in the database, and a later try may succeed; or whether it happens `once`, so
    /// that a later try finds out what it left.
    ///
    /// It says nothing of what the body did elsewhere: before [`Lost`](Self::Lost) or [`NotCommitted`](Self::NotCommitted) it may
    /// have run, and the mails and requests that it sent stand. Nor does it say anything of the functions around this
    /// call, where a body passes on the error of a call inside of it.
    ///
    /// Try a few times, with a pause: some causes stay, such as a missing right or a deferred constraint in the database.
    /// After [`Deadlock`](Self::Deadlock) return from the outer lock first: what waits for that one is in the way.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Busy { .. }
            | Self::Lost { rolled_back: true, .. }
            | Self::Fenced { .. }
            | Self::NotCommitted { rolled_back: true, .. }
            | Self::Deadlock { .. }
            | Self::Unavailable { .. }
            | Self::Database { .. } => true,
            Self::CommitUnknown { source, .. } => source.is_of_once,
            Self::Overrun { .. }
            | Self::Lost { rolled_back: false, .. }
            | Self::NotCommitted { rolled_back: false, .. }
            | Self::ForeignFence { .. }
            | Self::TransactionEnded { .. }
            | Self::InvalidPath { .. }
            | Self::InvalidKey { .. }
            | Self::KeyReused { .. }
            | Self::WrongKind { .. }
            | Self::NestedTransaction { .. }
            | Self::NotInstalled { .. }
            | Self::Refused { .. }
            | Self::Closed
            | Self::Config { .. }
            | Self::FenceTable { .. }
            | Self::Backend { .. } => false,
        }
    }

    /// The variant in one or two words, for logs and metrics: these do not change, whatever the messages do.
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
            Self::WrongKind { .. } => "wrong kind",
            Self::Deadlock { .. } => "deadlock",
            Self::NestedTransaction { .. } => "nested transaction",
            Self::NotInstalled { .. } => "not installed",
            Self::Unavailable { .. } => "unavailable",
            Self::Refused { .. } => "refused",
            Self::Closed => "closed",
            Self::Config { .. } => "config",
            Self::Backend { .. } => "backend",
            Self::FenceTable { .. } => "fence table",
            Self::Database { .. } => "database",
        }
    }

    /// Tells whether all that the body did is known to be rolled back, where the error says so.
    pub(crate) fn with_rolled_back(mut self, known: bool) -> Self {
        if let Self::Overrun { rolled_back, .. } | Self::Lost { rolled_back, .. } = &mut self {
            *rolled_back = known;
        }
        self
    }

    /// Tells that a call inside of this one had a transaction of its own, which may stand.
    #[cfg(feature = "sqlx")]
    pub(crate) fn with_more_standing(mut self) -> Self {
        if let Self::NotCommitted { rolled_back, .. } = &mut self {
            *rolled_back = false;
        }
        self.with_rolled_back(false)
    }

    /// Of a call that happens once: it may be repeated though its end is not known.
    #[cfg(feature = "sqlx")]
    pub(crate) fn of_once(mut self) -> Self {
        if let Self::CommitUnknown { source, .. } = &mut self {
            source.is_of_once = true;
        }
        self
    }

    /// Nothing that was done in the transaction stands.
    #[cfg(feature = "sqlx")]
    pub(crate) fn says_undone(&self) -> bool {
        matches!(
            self,
            Self::Overrun { rolled_back: true, .. }
                | Self::Lost { rolled_back: true, .. }
                | Self::NotCommitted { rolled_back: true, .. }
                | Self::Fenced { .. }
        )
    }

    /// The path that the error is about, where it is about one.
    pub fn path(&self) -> Option<&LockPath> {
        match self {
            Self::Busy { path, .. }
            | Self::Overrun { path, .. }
            | Self::Lost { path, .. }
            | Self::Fenced { path }
            | Self::ForeignFence { path, .. }
            | Self::NotCommitted { path, .. }
            | Self::CommitUnknown { path, .. }
            | Self::TransactionEnded { path, .. }
            | Self::KeyReused { path, .. }
            | Self::WrongKind { path, .. }
            | Self::Deadlock { path, .. }
            | Self::NestedTransaction { path, .. }
            | Self::Database { path, .. } => Some(path),
            Self::Refused { path, .. } | Self::Backend { path, .. } => path.as_ref(),
            Self::InvalidPath { .. }
            | Self::InvalidKey { .. }
            | Self::NotInstalled { .. }
            | Self::Unavailable { .. }
            | Self::Closed
            | Self::FenceTable { .. }
            | Self::Config { .. } => None,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy { path, waited, holder } => {
                if *waited < Duration::from_millis(1) {
                    write!(f, "lock \"{path}\" is not free")?;
                } else {
                    write!(f, "lock \"{path}\" was not granted within {waited:.1?}")?;
                }
                if let Some(holder) = holder {
                    write!(f, ", held by {holder}")?;
                }
                f.write_str(
                    "; try again later or allow a longer `wait` (inside of another lock also a longer `timeout` of that \
                     one)",
                )
            }
            Self::Overrun { path, held, rolled_back } => write!(
                f,
                "lock \"{path}\" was held for {held:.1?}, past its `timeout`{}; do less under \
                 the lock or allow a longer `timeout`",
                stopped(*rolled_back)
            ),
            Self::Lost { path, reason, rolled_back } => lost(f, path, *reason, *rolled_back),
            Self::Fenced { path } => write!(
                f,
                "a newer holder of lock \"{path}\" has already written, so this transaction was rolled back; \
                 the call may be repeated"
            ),
            Self::ForeignFence { path, theirs, ours } => write!(
                f,
                "the fence row of lock \"{path}\" was written under ensemble {theirs}, and this is {ours}: if the \
                 locks have moved for good, adopt the row, else connect to the ensemble that the others use"
            ),
            Self::NotCommitted { path, rolled_back, source } => write!(
                f,
                "the transaction under lock \"{path}\" was not committed: {source}; {}",
                if *rolled_back {
                    "the call may be repeated"
                } else {
                    "what calls inside of it did in transactions of their own may stand, and what tables without \
                     transactions got, so look before you repeat the call"
                }
            ),
            Self::CommitUnknown { path, source } => commit_unknown(f, path, source),
            Self::TransactionEnded { path, source } => write!(
                f,
                "the transaction under lock \"{path}\" had ended before its COMMIT (by a COMMIT, by DDL, by the \
                 database's own rollback followed by more statements, or with its connection), so some of what the body wrote may stand and \
                 some not; look before you repeat the call: {source}"
            ),
            Self::InvalidPath { path, argument: Some(argument), reason } => {
                write!(f, "the value {path:?} of `{argument}` cannot be put into a lock path: {reason}")
            }
            Self::InvalidPath { path, argument: None, reason } => {
                write!(f, "{path:?} is not a lock path: {reason}")
            }
            Self::InvalidKey { key, argument, reason } => invalid_key(f, key, argument.as_deref(), reason),
            Self::KeyReused { path, key, reason } => write!(
                f,
                "the `once` key {key:?} was used before for something else than this call under lock \"{path}\": {reason}; \
                 a new effect needs a new key"
            ),
            Self::WrongKind { path, found } => write!(
                f,
                "lock \"{path}\" does not go with what is there: {found}; use the same `fair` and `permits` for a path everywhere, and \
                 lock nothing below a path with `fair = false`"
            ),
            Self::Deadlock { path, cycle } => {
                write!(f, "waiting for lock \"{path}\" would never end: ")?;
                for step in cycle {
                    write!(f, "\"{step}\" waits for ")?;
                }
                write!(f, "\"{path}\"; take the locks in one order everywhere")
            }
            Self::NestedTransaction { path, outer, reason } => {
                write!(
                    f,
                    "lock \"{path}\" asks for a transaction inside the one of `{outer}`: {reason}; to join that one, take it \
                     as one more parameter, `outer: &mut ..`, and write `transactional(pool = outer)`"
                )
            }
            Self::NotInstalled { what } => write!(f, "{what}"),
            Self::Unavailable { servers, waited, source } => {
                unavailable(f, servers, *waited, source.as_ref())
            }
            Self::Refused { path: Some(path), reason } => write!(f, "lock \"{path}\" was refused: {reason}"),
            Self::Refused { path: None, reason } => write!(f, "the lock server refused: {reason}"),
            Self::Closed => f.write_str("this `Locks` is closed; connect a new one"),
            Self::Config { reason } => f.write_str(reason),
            Self::Backend { path: Some(path), source } => {
                write!(f, "the lock server failed on lock \"{path}\": {source}")
            }
            Self::Backend { path: None, source } => write!(f, "the lock server failed: {source}"),
            Self::FenceTable { source } => write!(f, "the fence table could not be maintained: {source}"),
            Self::Database { path, source } => {
                write!(f, "the database failed before the body of lock \"{path}\" ran: {source}")
            }
        }
    }
}

fn invalid_key(f: &mut fmt::Formatter<'_>, key: &str, argument: Option<&str>, reason: &str) -> fmt::Result {
    write!(f, "the value {key:?}")?;
    if let Some(argument) = argument {
        write!(f, " of `{argument}`")?;
    }
    write!(f, " is no `once` key: {reason}")
}

fn commit_unknown(f: &mut fmt::Formatter<'_>, path: &LockPath, source: &Cause) -> fmt::Result {
    write!(f, "the answer to the COMMIT under lock \"{path}\" was lost ({source}): ")?;
    f.write_str(if source.is_of_once {
        "repeat the call, which happens once and tells what became of it"
    } else {
        "it may have happened, look before you repeat the call"
    })
}

fn unavailable(
    f: &mut fmt::Formatter<'_>,
    servers: &str,
    waited: Duration,
    source: Option<&Cause>,
) -> fmt::Result {
    write!(f, "no answer from {servers}")?;
    // Less is a try that has failed at once, and nobody has waited for.
    if waited >= Duration::from_millis(1) {
        write!(f, " within {waited:.1?}")?;
    }
    if let Some(source) = source {
        write!(f, " ({source})")?;
    }
    f.write_str("; check that a server runs there and can be reached")
}

fn lost(f: &mut fmt::Formatter<'_>, path: &LockPath, reason: LostReason, rolled_back: bool) -> fmt::Result {
    if reason == LostReason::Expired {
        return write!(
            f,
            "lock \"{path}\" cannot be resumed ({reason}); others may have held it since, so acquire it anew"
        );
    }
    if reason == LostReason::Disconnected {
        write!(
            f,
            "the lock server was out of reach when the work under lock \"{path}\" was to be committed, and until its \
             `timeout`, so nothing was committed"
        )?;
    } else {
        write!(f, "lock \"{path}\" was lost ({reason}){}", stopped(rolled_back))?;
    }
    f.write_str(if rolled_back { "; the call may be repeated" } else { "; look before you repeat the call" })
}

fn stopped(rolled_back: bool) -> &'static str {
    if rolled_back {
        ", so the body was stopped and rolled back"
    } else {
        "; a body was stopped (code beside a bare guard is not), and what was done until then may stand"
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match self {
            Self::NotCommitted { source, .. }
            | Self::CommitUnknown { source, .. }
            | Self::TransactionEnded { source, .. }
            | Self::Backend { source, .. }
            | Self::Database { source, .. }
            | Self::FenceTable { source }
            | Self::Unavailable { source: Some(source), .. } => Some(source.inner()),
            _ => None,
        }
    }
}

/// A ready `LockPath` cannot fail to be one.
impl From<Infallible> for Error {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

/// Why a lock that was held is held no more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LostReason {
    /// The server did not confirm the session in time: by now it may have given the lock to another.
    Unconfirmed,
    /// The server was out of reach when the body was done, and until the lock's limit: nothing was committed.
    Disconnected,
    /// The server ended the session.
    SessionExpired,
    /// The node of this holder is gone, though its session lives: somebody deleted it.
    NodeGone,
    /// The hold limit passed and the lock was taken back.
    Overrun,
    /// `Locks::close` was called.
    Closed,
    /// The guard was released.
    Released,
    /// A lock with a TTL cannot be resumed: its TTL is over, or it was released.
    Expired,
}

impl fmt::Display for LostReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unconfirmed => "the server did not confirm the session in time",
            Self::Disconnected => "the server was out of reach when it was time to commit",
            Self::SessionExpired => "the server ended the session",
            Self::NodeGone => "the holder's node was deleted by somebody else",
            Self::Overrun => "the hold limit passed",
            Self::Closed => "`Locks::close` was called",
            Self::Released => "it was released",
            Self::Expired => "its TTL is over, or it was released",
        })
    }
}

/// The error of a library or server below, kept as the source.
#[derive(Clone)]
pub struct Cause {
    error: Arc<dyn StdError + Send + Sync>,
    /// It struck a call that happens once.
    is_of_once: bool,
}

impl Cause {
    /// Keeps `error` as a cause.
    pub fn new(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self { error: Arc::from(error.into()), is_of_once: false }
    }

    /// The error itself, to be downcast.
    pub fn inner(&self) -> &(dyn StdError + Send + Sync + 'static) {
        &*self.error
    }
}

impl fmt::Debug for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.error, f)
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.error, f)
    }
}
