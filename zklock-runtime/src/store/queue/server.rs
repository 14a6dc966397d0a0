//! The interface between the queue engine and a server. `batch` has the messages that they exchange most.

mod batch;

use std::time::Duration;

use uuid::Uuid;

pub(crate) use self::batch::{
    Batch, Check, EntryAhead, GrantState, Heartbeat, Join, PositionQuery, Reconcile, Reply, Status, Token,
};
use crate::{
    background::clock::Tick, error::Error, kind::Kind, path::LockPath, store::QueueEntry, token::Ensemble,
};

/// A server that stores locks, and answers the requests of [`LockConnection`]. The engine does everything
/// else in the same way for all servers: local waiting, handover in memory, leases and the detection of
/// dead processes.
///
/// A server keeps two tables. One has a row for each **session**, which represents one process. The
/// other has a row for each **entry** in the queue of a path. An entry consists of its session, its
/// id within that session, and a **ticket** that defines the order. [`Kind::may_hold`] decides from
/// the entries ahead whether an entry holds the lock, unless a transaction lock holds the path.
pub(crate) trait Server: Send + Sync + 'static {
    type Connection: LockConnection<Error = Self::Error>;
    type Error: Failure;

    /// Whether the server sends a [`wakeup`](Self::wakeup) for every turn.
    const SENDS_WAKEUPS: bool = false;

    /// Whether the server implements [`listen`](Self::listen).
    const CAN_LISTEN: bool = false;

    /// Whether the server implements [`Batch::skips_write`]. This pays off if every write to the
    /// session's row leaves a version that later reads must pass, as on PostgreSQL during a dump.
    const CAN_SKIP_WRITE: bool = false;

    /// The `TypeId` of the sqlx database, such as `Postgres`, if a transaction on that database can take
    /// these locks itself, without going through the queue.
    const TRANSACTION_LOCK_DATABASE: Option<std::any::TypeId> = None;

    /// Describes the server for error messages. The text never contains a password.
    fn address(&self) -> String;

    /// Connects, creates missing tables if that is allowed, and returns the id of the lock store
    /// (its ensemble). The first process that ever connects generates that id at random.
    ///
    /// Returns [`Error::Config`] if the server cannot store locks, [`Error::Refused`] if a
    /// privilege is missing, and [`Error::Unavailable`] if the server cannot be reached.
    fn connect(&self, connecting: Connecting) -> impl TryFuture<(Self::Connection, Ensemble), Error>;

    /// Returns the age at which the connection is replaced, or `None` to keep it. Reconnecting
    /// regularly lets the locks follow when the address is pointed at another server.
    fn connection_lifetime(&self) -> Option<Duration> {
        None
    }

    /// Asks for a [`Wakeup::Entries`] when any of the `predecessors` has left its queue. Returns the paths on
    /// which the server expects to send one. The driver calls this method before each of its waits, so the
    /// method must not block.
    fn listen(&self, _connection: &mut Self::Connection, _predecessors: &[Predecessor]) -> Vec<LockPath> {
        Vec::new()
    }

    /// Resolves when the server signals that an entry of this session may have reached the front of
    /// its queue, or when the connection breaks. If the server cannot signal, the future never
    /// resolves and the driver polls more often. `awaited` is `None` if the session has no
    /// waiting entry. This method is cancel safe.
    fn wakeup(
        &self,
        _connection: &mut Self::Connection,
        _awaited: Option<AwaitedTurn>,
    ) -> impl TryFuture<Wakeup, Self::Error> {
        std::future::pending()
    }

    /// Returns whether the error is transient, such as a deadlock or a lock timeout, so that the
    /// request can be retried on the same connection.
    fn is_transient(error: &Self::Error) -> bool;

    /// Returns whether the server rejected the request because a privilege is missing.
    fn is_refusal(error: &Self::Error) -> bool;

    /// Returns whether the server replied that it accepts no writes for now, for example because it
    /// is read-only during a switchover. The driver reconnects with backoff, since the address may
    /// lead to a new primary, and callers keep waiting.
    fn is_outage(_error: &Self::Error) -> bool {
        false
    }

    /// Returns whether the error says that the locks are moving to another server. Such an error
    /// ends the connection, whichever request has received it.
    fn is_redirect(_error: &Self::Error) -> bool {
        false
    }

    /// Returns whether the server has no room for new entries, although it still accepts heartbeats
    /// and removals. The driver retries on the same connection, and a caller whose wait runs out
    /// gets this error.
    fn is_full(_error: &Self::Error) -> bool {
        false
    }
}

/// A dedicated connection to a [`Server`]. The application's pool is not used, because tasks that wait for
/// a lock may have exhausted it.
///
/// # Requirements
///
/// - Each method is one transaction, which is either durable when the reply arrives or has no
///   effect. It sets its isolation level explicitly, because a role may have another default.
/// - The tickets of a path become visible in order: an entry is never committed after an entry with
///   a higher ticket. Otherwise both could see themselves as first. Transactions that join the same
///   path must therefore be serialized.
/// - The work of a method does not grow with the number of held locks or of processes.
/// - No decision depends on the clock of the server or of another machine.
/// - No method relies on connection state left by an earlier call, because the connection may go
///   through a pooler.
pub(crate) trait LockConnection: Sized + Send + 'static {
    type Error: Failure;

    /// Returns the last time at which the server behind this connection was known to be the primary.
    /// A heartbeat that was sent later counts for the lease as if it had been sent at this time,
    /// because a server that has been replaced may still acknowledge heartbeats. The default trusts
    /// every acknowledgement.
    fn confirmed_at(&self) -> Tick {
        Tick::NEVER
    }

    /// Reads the server's clock and up to [`MAX_WATCHED`] sessions, preferring those that have
    /// entries and old heartbeats. It is called only while a program connects.
    fn survey(&mut self) -> impl TryFuture<Survey, Self::Error>;

    /// Inserts the row of a new session, with its heartbeat counter at zero.
    fn open_session(&mut self, session: &SessionRow) -> impl TryFuture<(), Self::Error>;

    /// Executes the parts of a [`Batch`] in the order of its fields.
    fn send_batch(&mut self, session: Uuid, batch: &Batch) -> impl TryFuture<Reply, Self::Error>;

    /// Ends a session: sets its heartbeat counter to [`ENDED`], removes a bounded number of its
    /// entries, and removes the session itself if no entry is left. Returns false if entries remain
    /// and the call must be repeated.
    ///
    /// If `heartbeat` is given, the session is ended only if its counter still has that value or is
    /// already [`ENDED`]. A session that is writing a heartbeat right now is then skipped without
    /// waiting for it.
    fn end_session(&mut self, session: Uuid, heartbeat: Option<i64>) -> impl TryFuture<bool, Self::Error>;

    /// Closes a connection that is no longer needed. An implementation that waits must limit its wait.
    fn disconnect(self) -> impl Future<Output = ()> + Send {
        async { drop(self) }
    }

    /// Removes the entries in the queue of `path` whose session no longer exists. This is called
    /// when a reply names no holder for a path that is taken, which is the sign of such an entry.
    fn remove_orphans(&mut self, _path: &LockPath) -> impl TryFuture<(), Self::Error> {
        std::future::ready(Ok(()))
    }

    /// Downgrades a writer, or changes the stored number of permits of a path.
    fn amend(&mut self, session: Uuid, amendment: &Amendment) -> impl TryFuture<(), Self::Error>;

    /// Returns all paths that have queue entries, or `None` after an error. The cleanup of old
    /// fence rows keeps the rows of these paths. It assumes that every token issued after this
    /// call, on any path, is higher than all tokens issued before.
    fn paths(&mut self) -> impl Future<Output = Option<Vec<String>>> + Send;

    /// Returns the first 1000 entries in the queue of a path. For a semaphore, each entry's `Kind`
    /// has the number of permits that is in force, including an override by `set_permits`. The
    /// caller works out which entries hold the lock.
    fn inspect(&mut self, path: &LockPath) -> impl TryFuture<Vec<Inspected>, Self::Error>;
}

/// The future of a request to a server, which may move between threads.
pub(crate) trait TryFuture<T, E>: Future<Output = Result<T, E>> + Send {}

impl<T, E, F: Future<Output = Result<T, E>> + Send> TryFuture<T, E> for F {}

/// The value to which a session's heartbeat counter is set while the session is being removed.
/// Every later heartbeat is lower and so is rejected. This is the highest integer that Lua
/// represents exactly.
pub(crate) const ENDED: i64 = (1 << 53) - 1;

/// The maximum number of sessions that one request reads.
pub(crate) const MAX_WATCHED: usize = 1000;

/// The maximum number of entries that a server lists for one [`PositionQuery`].
pub(crate) const MAX_AHEAD: usize = 256;

/// What a signal from the server says about the waiting entries of this session.
#[derive(Debug)]
pub(crate) enum Wakeup {
    /// Any of the entries may have reached the front of its queue.
    AnyEntry,
    /// The entries with these ids may have reached the front.
    Entries(Vec<i64>),
    /// This entry holds its lock, so the driver needs no status query.
    Granted(Status),
}

/// The queue entry directly ahead of a process's first waiter on a path.
#[derive(Clone, Debug)]
pub(crate) struct Predecessor {
    pub(crate) path: LockPath,
    pub(crate) ticket: i64,
    /// The id of the waiter's entry.
    pub(crate) waiter: i64,
    /// Whether the waiter is known to be the next one.
    pub(crate) is_in_first_turn: bool,
}

impl Predecessor {
    pub(crate) fn is_same_entry(&self, other: &Self) -> bool {
        self.ticket == other.ticket && self.path == other.path
    }
}

/// Tells a server that must poll for its [wakeups](Server::wakeup) when they are needed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AwaitedTurn {
    /// No waiter of the session expects its turn before this time.
    pub(crate) not_before: Tick,
    /// The time at which the server last reported news about an entry of the session.
    pub(crate) last_change: Tick,
}

/// The circumstances of a call to [`Server::connect`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Connecting {
    pub(crate) purpose: Purpose,
    /// Whether no caller is waiting for this connection. It must then create no tables, because a
    /// dump may be about to be loaded into the empty database.
    pub(crate) is_idle: bool,
    /// How long this process waits for the reply to one request before it reconnects. The server
    /// should abort the request sooner. Otherwise its transaction could keep the session's row
    /// locked, and block the heartbeats on the new connection.
    pub(crate) request_timeout: Duration,
}

/// The reason why a connection is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The program connects for the first time.
    Start,
    /// The driver reconnects while a call is waiting for the server.
    Call,
    /// The driver reconnects, renews its connection or cleans up while no call is waiting.
    Background,
}

/// The result of [`LockConnection::survey`].
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// The server's time in microseconds since 1970.
    pub(crate) now: i64,
    pub(crate) sessions: Vec<Surveyed>,
}

/// One session in a [`Survey`].
#[derive(Debug)]
pub(crate) struct Surveyed {
    pub(crate) heartbeat: Heartbeat,
    /// The time of the last heartbeat on the server's clock, in microseconds since 1970. A server
    /// that does not record this time reports the heartbeat's number instead, because those numbers
    /// are derived from the server's clock.
    pub(crate) last_heard: i64,
    pub(crate) has_entries: bool,
}

/// One entry in the result of [`LockConnection::inspect`], with its kind and its session. A transaction lock
/// has no session.
pub(crate) type Inspected = (Kind, Option<Uuid>, QueueEntry);

/// An error from the client library of a server.
pub(crate) trait Failure: std::error::Error + Send + Sync + 'static {
    /// Returns whether the server itself rejected the request, so that the connection is still
    /// usable. After any other error the driver closes the connection.
    fn is_server_reply(&self) -> bool;
}

/// A change to the rules that decide which entries may hold a path.
#[derive(Debug)]
pub(crate) enum Amendment {
    /// Turns the writer with this entry id into a reader.
    Downgrade { entry: i64 },
    /// Stores the number of permits of a path. `None` removes the stored number.
    Permits { path: LockPath, permits: Option<u32> },
}

/// The session row that represents this process to other processes.
#[derive(Clone, Debug)]
pub(crate) struct SessionRow {
    pub(crate) id: Uuid,
    /// How long the heartbeat counter may stay unchanged before other processes expire the session.
    pub(crate) lease: Duration,
    pub(crate) identity: String,
}

/// Returns how long a process trusts its session after sending a heartbeat that the server
/// acknowledged: three quarters of the session timeout. Other processes wait for the full timeout
/// after seeing that heartbeat, so the owner always gives up its locks first.
pub(crate) fn valid_for(lease: Duration) -> Duration {
    lease * 3 / 4
}
