//! Lists and breaks locks on the servers of the queue engine. Each server only reads and deletes
//! rows, and this module turns the rows into pages. Each request opens its own connection and registers no
//! session, so it cannot delay a heartbeat.

use std::{collections::BTreeMap, time::Duration};

use tokio::{sync::mpsc::UnboundedSender, time::timeout};

use super::{
    jobs::server::{KEY_PREFIX, key},
    server::{ENDED, Server, TryFuture},
};
use crate::{
    error::Error,
    kind::Kind,
    observe::log,
    path::{LockPath, notes},
    store::admin::{
        AdminReply, AdminStore, EntryKind, JobPage, LastHeartbeat, LockEntry, LockPage, LockStatus,
        PathRange, count_holders,
    },
};

/// The maximum number of queue entries or job records that one request reads.
pub(in crate::store) const CHUNK: usize = 1000;

/// The time limit for storing a break note. A lock must be breakable even while writes hang, for
/// example during a backup.
const NOTE_TIMEOUT: Duration = Duration::from_secs(4);

/// The operations that a server provides for operators. None of them creates a table or a session.
pub(in crate::store) trait AdminServer: Server {
    type Client: AdminClient<Error = Self::Error>;

    fn open_client(&self) -> impl TryFuture<Self::Client, Error>;

    /// Deletes the holder's queue entry, or ends its transaction. Returns `false` if the holder no
    /// longer exists.
    fn remove(&self, connection: &mut Self::Client, holder: &LockEntry) -> impl TryFuture<bool, Error>;

    fn convert(&self, error: Self::Error) -> Error;
}

/// The connection for one request of an operator.
pub(in crate::store) trait AdminClient: Sized + Send {
    type Error;

    /// Closes the connection in an orderly way, so that the server does not log an aborted one.
    fn close_client(self) -> impl Future<Output = ()> + Send {
        async { drop(self) }
    }

    /// Returns the queue entries that sort after `(path, ticket)`, ordered by path and ticket. The
    /// result has at most [`CHUNK`] entries, and is empty only if no such entry exists.
    fn entries_after(&mut self, path: &str, ticket: i64) -> impl TryFuture<Vec<Row>, Self::Error>;

    /// Finds the paths in the given range that a transaction holds directly, without a queue entry.
    ///
    /// `queued` lists the page's paths that have queue entries. If those paths fill the page, `end`
    /// is the first path of the next page, and the search may stop there.
    fn transactions(
        &mut self,
        _range: PathRange<'_>,
        _queued: &[&str],
        _end: Option<&str>,
    ) -> impl TryFuture<Transactions, Self::Error> {
        async { Ok(Transactions::default()) }
    }

    /// Returns the holder of the transaction lock on `path`.
    fn transaction_on(&mut self, _path: &LockPath) -> impl TryFuture<Option<LockEntry>, Self::Error> {
        async { Ok(None) }
    }

    /// Returns the record of a job, which is stored under `key`.
    fn job_record(&mut self, key: &str) -> impl TryFuture<Option<i64>, Self::Error>;

    /// Reads about [`CHUNK`] of the records whose keys start with `prefix`, and possibly other keys.
    /// `cursor` is the `next` of the previous chunk.
    fn job_records(&mut self, prefix: &str, cursor: Option<&str>) -> impl TryFuture<JobChunk, Self::Error>;

    /// Stores a note from which the holder of a transaction lock can learn that it was broken.
    fn write_break_note(&mut self, _holder: &LockEntry) -> impl TryFuture<(), Self::Error> {
        async { Ok(()) }
    }

    /// Deletes the note of a holder whose lock was not broken. If the holder has left, the note stays,
    /// because the break may have taken effect after all.
    fn withdraw_break_note(&mut self, _holder: &LockEntry) -> impl TryFuture<(), Self::Error> {
        async { Ok(()) }
    }

    /// Returns whether a transaction lock has a break note. See [`AdminStore::has_break_note`].
    fn find_break_note(
        &mut self,
        _writer: uuid::Uuid,
        _attempt: uuid::Uuid,
    ) -> impl TryFuture<bool, Self::Error> {
        async { Ok(false) }
    }
}

/// A queue entry as a server stores it.
pub(in crate::store) struct Row {
    pub(in crate::store) path: String,
    /// The kind of lock. For a semaphore, it has the number of permits that is in force, including
    /// an override by `set_permits`.
    pub(in crate::store) kind: Kind,
    pub(in crate::store) entry: LockEntry,
}

impl Row {
    /// Creates the row for one lock request. `code` is the number with which the server stores the
    /// kind of lock. The caller fills in the request's identity, function and time afterwards.
    pub(in crate::store) fn new(path: String, ticket: i64, owner: String, code: i64) -> Self {
        let kind = Kind::of_code(code);
        Self {
            path,
            kind,
            entry: LockEntry::new(format!("ticket:{ticket}"), EntryKind::of(kind), ticket, owner),
        }
    }

    /// Records the state of the entry's session. The values are `None` if the session no longer exists.
    pub(in crate::store) fn set_heartbeat(&mut self, number: Option<i64>, timeout_millis: Option<i64>) {
        self.entry.heartbeat = Some(match (number, timeout_millis) {
            (Some(number), Some(millis)) if number != ENDED => LastHeartbeat {
                number: number.unsigned_abs(),
                session_timeout: Duration::from_millis(millis.unsigned_abs()),
            },
            _ => LastHeartbeat::default(),
        });
    }
}

/// The result of [`AdminClient::job_records`].
pub(in crate::store) struct JobChunk {
    /// The keys, each with its stored number.
    pub(in crate::store) rows: Vec<(String, i64)>,
    pub(in crate::store) next: Option<String>,
}

/// The transaction locks that a server has found in a range.
#[derive(Default)]
pub(in crate::store) struct Transactions {
    /// The holders, by path.
    pub(in crate::store) holders: Vec<(String, LockEntry)>,
    /// The holders whose paths are unknown, each with the text that is shown in place of its path.
    pub(in crate::store) without_path: Vec<(String, LockEntry)>,
    /// The first path that the server did not search, if it stopped before the end of the range.
    pub(in crate::store) unread: Option<String>,
}

/// The entries of several paths, each in queue order.
type Queues = BTreeMap<String, Vec<(Kind, LockEntry)>>;

impl<S: AdminServer> AdminStore for S {
    fn describe(&self) -> String {
        self.address()
    }

    fn list<'a>(&'a self, range: PathRange<'a>) -> AdminReply<'a, LockPage> {
        Box::pin(read(self, async move |connection| read_page(connection, range).await))
    }

    fn show<'a>(&'a self, path: &'a LockPath) -> AdminReply<'a, LockStatus> {
        Box::pin(read(self, async |connection| read_status(connection, path).await))
    }

    fn job<'a>(&'a self, path: &'a LockPath) -> AdminReply<'a, Option<i64>> {
        Box::pin(read(self, async |connection| connection.job_record(&key(path.as_str())).await))
    }

    fn jobs<'a>(&'a self, prefix: &'a str, pages: UnboundedSender<JobPage>) -> AdminReply<'a, ()> {
        Box::pin(read(self, async move |connection| read_jobs(connection, &key(prefix), &pages).await))
    }

    fn break_lock<'a>(&'a self, holder: &'a LockEntry) -> AdminReply<'a, bool> {
        Box::pin(async move {
            let mut connection = self.open_client().await?;

            // Store the note first, because the holder looks for it as soon as its connection closes.
            let is_transaction = holder.kind == EntryKind::Transaction;
            let is_noted = is_transaction && try_to_note(self, &mut connection, holder).await;
            if is_transaction && !is_noted {
                // The old connection may still be busy with the note.
                connection = self.open_client().await?;
            }

            let removed = self.remove(&mut connection, holder).await;
            if is_noted && !matches!(removed, Ok(true)) {
                let _ = connection.withdraw_break_note(holder).await;
            }

            connection.close_client().await;
            removed
        })
    }

    fn has_break_note(&self, writer: [u8; 16], attempt: [u8; 16]) -> crate::boxed::BoxFuture<'_, bool> {
        let [writer, attempt] = [writer, attempt].map(uuid::Uuid::from_bytes);
        let found = read(self, async move |connection| connection.find_break_note(writer, attempt).await);
        Box::pin(async { found.await.unwrap_or(false) })
    }
}

/// Runs `request` on a connection of its own.
async fn read<S: AdminServer, T>(
    server: &S,
    request: impl AsyncFnOnce(&mut S::Client) -> Result<T, S::Error>,
) -> Result<T, Error> {
    let mut connection = server.open_client().await?;
    let result = request(&mut connection).await;
    connection.close_client().await;
    result.map_err(|error| server.convert(error))
}

/// Stores the break note for `holder`. Logs a warning and returns `false` if that fails.
async fn try_to_note<S: AdminServer>(server: &S, connection: &mut S::Client, holder: &LockEntry) -> bool {
    let error = match timeout(NOTE_TIMEOUT, connection.write_break_note(holder)).await {
        Ok(Ok(())) => return true,
        Ok(Err(error)) => server.convert(error).to_string(),
        Err(elapsed) => elapsed.to_string(),
    };
    log!(warn: error, "could not store a note for the holder in `zklock_permits`. zklock still tries to \
        break the lock, but the holder will report a failed connection instead of a lost lock");
    false
}

async fn read_jobs<C: AdminClient>(
    client: &mut C,
    prefix: &str,
    pages: &UnboundedSender<JobPage>,
) -> Result<(), C::Error> {
    let mut cursor = None;
    loop {
        let JobChunk { rows, next } = client.job_records(prefix, cursor.as_deref()).await?;
        let matching = rows.into_iter().filter(|(key, _)| key.starts_with(prefix));
        let records = matching.map(|(key, stored)| (key[KEY_PREFIX.len()..].to_owned(), stored)).collect();
        let _ = pages.send(JobPage { records, ..JobPage::default() });

        if next.is_none() {
            return Ok(());
        }
        cursor = next;
    }
}

async fn read_page<C: AdminClient>(client: &mut C, range: PathRange<'_>) -> Result<LockPage, C::Error> {
    let (mut queues, unread) = read_queues(client, range).await?;
    let paths: Vec<_> = queues.keys().map(String::as_str).collect();
    let transactions = client.transactions(range, &paths, unread.as_deref()).await?;
    for (path, holder) in transactions.holders {
        queues.entry(path).or_default().insert(0, (Kind::Fair, holder));
    }

    let locks = queues.into_iter().map(|(path, queue)| status(&path, queue)).collect();
    let mut page = LockPage::new(locks, unread.into_iter().chain(transactions.unread).min(), range.limit);

    // Some locks were found without their path, so they cannot be sorted or matched with a prefix.
    // Show them only on the first page of an unfiltered list.
    if range.from == "/" {
        let unplaced = transactions.without_path.into_iter();
        page.locks.splice(..0, unplaced.map(|(hash, holder)| LockStatus::new(&hash, vec![holder], 1)));
    }
    Ok(page)
}

async fn read_status<C: AdminClient>(client: &mut C, path: &LockPath) -> Result<LockStatus, C::Error> {
    let range = PathRange { prefix: path.as_str(), from: path.as_str(), limit: 1 };
    let (mut queues, _) = read_queues(client, range).await?;
    let mut queue = queues.remove(path.as_str()).unwrap_or_default();
    if let Some(holder) = client.transaction_on(path).await? {
        queue.insert(0, (Kind::Fair, holder));
    }
    Ok(status(path.as_str(), queue))
}

/// Reads the queues of as many paths from `range` as fit on one page. A queue is never split
/// between pages, and notes are left out. Also returns the first path that did not fit, if there is one.
async fn read_queues<C: AdminClient>(
    client: &mut C,
    range: PathRange<'_>,
) -> Result<(Queues, Option<String>), C::Error> {
    let mut queues = Queues::new();
    let mut position = (range.from.to_owned(), -1);
    loop {
        let rows = client.entries_after(&position.0, position.1).await?;
        let Some(last) = rows.last() else { return Ok((queues, None)) };
        position = (last.path.clone(), last.entry.number);

        for Row { path, kind, entry } in rows {
            if !path.starts_with(range.prefix) {
                return Ok((queues, None));
            }
            if notes::is_for_notes(&path) {
                continue;
            }
            if queues.len() >= range.limit && !queues.contains_key(&path) {
                return Ok((queues, Some(path)));
            }
            queues.entry(path).or_default().push((kind, entry));
        }
    }
}

fn status(path: &str, queue: Vec<(Kind, LockEntry)>) -> LockStatus {
    let holding = count_holders(queue.iter().map(|(kind, _)| *kind));
    LockStatus::new(path, queue.into_iter().map(|(_, entry)| entry).collect(), holding)
}
