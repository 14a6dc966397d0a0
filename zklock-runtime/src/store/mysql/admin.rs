//! Lists and breaks the locks in MariaDB and MySQL.
//!
//! A lock that a transaction has taken itself is a row lock in `zklock_path`. This module finds
//! such locks by checking which rows a `SKIP LOCKED` read leaves out. The holder's
//! [label](super::label) row supplies its name and its connection id. A holder without a label
//! is identified by the transaction id that it has written to the `writer` column of its fence row.

use std::{
    collections::{BTreeSet, HashMap},
    fmt::Write,
    time::Duration,
};

use sqlx::{AssertSqlSafe, ConnectOptions, Connection, MySqlConnection, Row as _, mysql::MySqlRow, raw_sql};
use tokio::time::sleep;
use uuid::Uuid;

use super::{
    MySql, break_note,
    label::{self, Label},
    statements::{Hex, PROBE, SETTINGS},
};
use crate::{
    boxed::outlined,
    error::{Error, code::my},
    path::LockPath,
    store::{
        admin::{EntryKind, LockEntry, PathRange},
        queue::{
            admin::{AdminClient, AdminServer, CHUNK, JobChunk, Row, Transactions},
            server::Server,
        },
        sql::{admin, kinds::KIND, text::list},
    },
};

/// The number of rows of `zklock_path` that one statement checks for locks. The check itself locks
/// these rows for a few milliseconds. During that time, a call for one of those paths takes its
/// lock through the queue instead.
const PROBED_ROWS: usize = 2000;

/// The maximum number of statements that search for locked rows for one page of results. The page
/// then ends even if it is not full.
const PROBES_PER_PAGE: usize = 25;

/// Makes the next statement see the uncommitted writes of the holders.
const DIRTY: &str = "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED";

/// The pause between two queries for the server's list of transactions that wait for row locks. The
/// server refreshes that list only if it has not been read for 100 ms.
const LOCK_WAIT_POLL: Duration = Duration::from_millis(150);

impl AdminServer for MySql {
    type Client = MySqlConnection;

    async fn open_client(&self) -> Result<MySqlConnection, Error> {
        self.connect_admin().await.map_err(|error| self.convert(error))
    }

    async fn remove(&self, connection: &mut MySqlConnection, holder: &LockEntry) -> Result<bool, Error> {
        let removed = if holder.kind == EntryKind::Transaction {
            self.kill(connection, &LockPath::new(holder.path())?, holder).await
        } else {
            let delete = format!(
                "DELETE FROM zklock_line WHERE path = {} AND ticket = {} AND session = UNHEX({})",
                Hex(holder.path().as_bytes()),
                holder.number,
                Hex(holder.owner.as_bytes())
            );
            raw_sql(AssertSqlSafe(delete)).execute(connection).await.map(|done| done.rows_affected() > 0)
        };
        removed.map_err(|error| self.convert(error))
    }

    fn convert(&self, error: sqlx::Error) -> Error {
        match my::number(&error) {
            // No database is selected, or a table does not exist.
            Some(my::NO_DATABASE_SELECTED | my::UNKNOWN_TABLE) => admin::no_tables(&self.address()),
            Some(my::TLS_REQUIRED) => Error::refused_by_database(&error),
            _ if my::is_login_rejected(&error) || my::is_access_denied(&error) => self.refused(&error),
            _ => self.options.failed(self.address(), error),
        }
    }
}

impl AdminClient for MySqlConnection {
    type Error = sqlx::Error;

    async fn close_client(self) {
        let _ = self.close().await;
    }

    async fn entries_after(&mut self, path: &str, ticket: i64) -> sqlx::Result<Vec<Row>> {
        let text = format!(
            "SELECT l.path, l.ticket, HEX(l.session), {KIND}, \
             (SELECT identity FROM zklock_session WHERE id = l.session), l.caller, \
             CAST(UNIX_TIMESTAMP(l.since) * 1000000 AS SIGNED), \
             (SELECT beat FROM zklock_session WHERE id = l.session), \
             (SELECT lease FROM zklock_session WHERE id = l.session) \
             FROM zklock_line l FORCE INDEX (PRIMARY) \
             WHERE l.path > {0} OR l.path = {0} AND l.ticket > {ticket} ORDER BY l.path, l.ticket LIMIT {CHUNK}",
            Hex(path.as_bytes())
        );
        rows(self, text).await?.iter().map(admin::read_entry).collect()
    }

    async fn transactions(
        &mut self,
        range: PathRange<'_>,
        _: &[&str],
        end: Option<&str>,
    ) -> sqlx::Result<Transactions> {
        // No UTF-8 text contains the byte 0xff, so this bound is above every path with the prefix.
        let above_prefix = [range.prefix.as_bytes(), &[0xff]].concat();
        let end = Hex(end.map_or(&above_prefix, str::as_bytes)).to_string();

        let mut locked = Vec::new();
        let mut unread = Some(range.from.to_owned());
        for _ in 0..PROBES_PER_PAGE {
            let Some(from) = &unread else { break };
            if locked.len() > range.limit {
                break;
            }

            let start = format!("path >= {}", Hex(from.as_bytes()));
            let next = format!(
                "SELECT path FROM zklock_path WHERE {start} AND path < {end} ORDER BY path LIMIT 1 OFFSET {PROBED_ROWS}"
            );
            unread = texts(self, next).await?.pop();

            let stop = unread.as_ref().map_or_else(|| end.clone(), |next| Hex(next.as_bytes()).to_string());
            locked.extend(locked_paths(self, &format!("{start} AND path < {stop}")).await?);
        }

        Ok(Transactions { holders: holders(self, &locked).await?, without_path: Vec::new(), unread })
    }

    async fn transaction_on(&mut self, path: &LockPath) -> sqlx::Result<Option<LockEntry>> {
        Ok(holders(self, std::slice::from_ref(path)).await?.pop().map(|(_, holder)| holder))
    }

    async fn job_record(&mut self, key: &str) -> sqlx::Result<Option<i64>> {
        let text = format!("SELECT permits FROM zklock_permits WHERE path = {}", Hex(key.as_bytes()));
        rows(self, text).await?.first().map(|row| row.try_get(0)).transpose()
    }

    async fn job_records(&mut self, prefix: &str, cursor: Option<&str>) -> sqlx::Result<JobChunk> {
        let text = format!(
            "SELECT path, permits FROM zklock_permits WHERE path >= {} ORDER BY path LIMIT {CHUNK}",
            Hex(cursor.unwrap_or(prefix).as_bytes())
        );
        let rows = rows(self, text).await?;
        admin::job_chunk(rows.iter().map(|row| Ok((row.try_get_unchecked(0)?, row.try_get(1)?))), prefix)
    }

    async fn write_break_note(&mut self, holder: &LockEntry) -> sqlx::Result<()> {
        match attempt_of(self, holder).await? {
            Some(attempt) => break_note::write(self, attempt).await,
            None => Ok(()),
        }
    }

    async fn withdraw_break_note(&mut self, holder: &LockEntry) -> sqlx::Result<()> {
        match attempt_of(self, holder).await? {
            Some(attempt) => break_note::withdraw(self, attempt).await,
            None => Ok(()),
        }
    }

    async fn find_break_note(&mut self, _: Uuid, attempt: Uuid) -> sqlx::Result<bool> {
        break_note::exists(self, attempt).await
    }
}

impl MySql {
    /// Opens a connection to the database of the lock tables. Each statement on it is a transaction
    /// of its own.
    async fn connect_admin(&self) -> sqlx::Result<MySqlConnection> {
        let mut login = outlined(self.options.quiet().connect()).await?;
        let mut connection = self.follow_pool(&mut login).await?.unwrap_or(login);
        // At READ COMMITTED, a locking read takes no gap locks, which would block inserts.
        let text = format!(
            "{SETTINGS}, innodb_lock_wait_timeout = 5; SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED"
        );
        rows(&mut connection, text).await?;
        Ok(connection)
    }

    /// Kills the connection whose transaction holds the lock on `path`, and waits until that
    /// transaction has released the lock.
    async fn kill(
        &self,
        connection: &mut MySqlConnection,
        path: &LockPath,
        holder: &LockEntry,
    ) -> sqlx::Result<bool> {
        if !still_holds(connection, path, holder).await? {
            return Ok(false);
        }

        let key = Hex(path.as_str().as_bytes());
        let owner = Hex(holder.owner.as_bytes());
        let (id, proof) = if holder.number > 0 {
            (holder.number, format!("zklock_path WHERE path = {owner}"))
        } else if let Some(id) = self.blocker(connection, path).await? {
            (id, format!("zklock_fence WHERE path = {key} AND writer = UNHEX({owner})"))
        } else {
            return Ok(false);
        };

        // Verify that the transaction is still open and kill it in one message. With two messages,
        // its connection could start another transaction in between. If the transaction is gone,
        // `KILL` gets the id 0, which no connection has.
        let text = format!(
            "{DIRTY}; SELECT IF(COUNT(*) > 0, {id}, 0) INTO @zklock_id FROM {proof}; KILL @zklock_id"
        );
        match rows(connection, text).await {
            Err(error) if my::number(&error) == Some(my::UNKNOWN_CONNECTION) => return Ok(false),
            killed => killed?,
        };

        while still_holds(connection, path, holder).await? {
            sleep(Duration::from_millis(5)).await;
        }
        Ok(true)
    }

    /// Returns the id of the connection that has locked the row of `path`. The server reveals it only
    /// while another connection waits for the row, and only to a user with the PROCESS privilege.
    async fn blocker(&self, connection: &mut MySqlConnection, path: &LockPath) -> sqlx::Result<Option<i64>> {
        let mut waiter = self.connect_admin().await?;
        let waiter_id = texts(&mut waiter, "SELECT CONNECTION_ID()".to_owned()).await?.concat();
        let wait = format!(
            "SELECT 1 FROM zklock_path WHERE path = {} LOCK IN SHARE MODE",
            Hex(path.as_str().as_bytes())
        );
        let find = format!("SELECT blocking_pid FROM sys.innodb_lock_waits WHERE waiting_pid = {waiter_id}");

        let mut wait = std::pin::pin!(rows(&mut waiter, wait));
        loop {
            tokio::select! {
                // The waiting query succeeded, so the holder released the row before it could be
                // identified.
                result = &mut wait => return result.map(|_| None),
                () = sleep(LOCK_WAIT_POLL) => {}
            }

            // This query must not be dropped halfway, because the caller keeps its connection.
            if let Some(id) = texts(connection, find.clone()).await?.pop() {
                return Ok(id.parse().ok());
            }
        }
    }
}

/// Returns the `attempt` that `holder` has written to its fence row, or `None` if that holder has
/// left.
async fn attempt_of(connection: &mut MySqlConnection, holder: &LockEntry) -> sqlx::Result<Option<Uuid>> {
    let Ok(path) = LockPath::new(holder.path()) else { return Ok(None) };
    // Check the holder after reading the fence row, so that the id cannot be a later holder's.
    let attempt = break_note::attempt(connection, path.as_str()).await?;
    Ok(if still_holds(connection, &path, holder).await? { attempt } else { None })
}

async fn still_holds(
    connection: &mut MySqlConnection,
    path: &LockPath,
    holder: &LockEntry,
) -> sqlx::Result<bool> {
    let current = connection.transaction_on(path).await?;
    Ok(current.is_some_and(|current| current.owner == holder.owner))
}

/// Returns the paths that match `condition` and whose rows a transaction has locked.
async fn locked_paths(connection: &mut MySqlConnection, condition: &str) -> sqlx::Result<Vec<LockPath>> {
    let from = format!("FROM zklock_path FORCE INDEX (PRIMARY) WHERE {condition}");
    // Most ranges have no locked row. Compare the row counts with and without `SKIP LOCKED` first,
    // which avoids fetching the rows in that case.
    let counts = texts(connection, format!("SELECT COUNT(*) {from}; SELECT COUNT(*) {from} {PROBE}")).await?;
    if counts.first() == counts.last() {
        return Ok(Vec::new());
    }
    let all = texts(connection, format!("SELECT path {from}")).await?;
    let free: BTreeSet<_> =
        texts(connection, format!("SELECT path {from} {PROBE}")).await?.into_iter().collect();
    Ok(all.iter().filter(|path| !free.contains(*path)).filter_map(|path| LockPath::new(path).ok()).collect())
}

/// Returns the transactions that hold the locks on `paths`. If the holder has inserted a label row
/// that names it, the entry's `number` is its connection id and `owner` is that label. Otherwise
/// `number` is 0, and `owner` is the `writer` column of the path's fence row.
async fn holders(
    connection: &mut MySqlConnection,
    paths: &[LockPath],
) -> sqlx::Result<Vec<(String, LockEntry)>> {
    if paths.is_empty() {
        return Ok(Vec::new());
    }

    let labels = label::labels(connection, &Vec::from_iter(paths)).await?;
    let mut labels: HashMap<_, _> = labels.into_iter().map(|label| (label.hash.clone(), label)).collect();

    let mut found = Vec::new();
    let mut unlabelled = Vec::new();
    for path in paths {
        match labels.remove(&label::hash(path)) {
            Some(label) => found.push((path.to_string(), labelled(label))),
            None => unlabelled.push(path),
        }
    }
    if unlabelled.is_empty() {
        return Ok(found);
    }

    let keys = list(&unlabelled, |text, path| write!(text, "{}", Hex(path.as_str().as_bytes())));
    for path in locked_paths(connection, &format!("path IN ({keys})")).await? {
        let text = format!(
            "{DIRTY}; SELECT HEX(writer) FROM zklock_fence WHERE path = {}",
            Hex(path.as_str().as_bytes())
        );
        let writer = match texts(connection, text).await {
            // The fence table is missing, or this role may not read it. Still report the path as
            // locked, but without identifying the holder.
            Err(error) if my::is_access_denied(&error) || my::number(&error) == Some(my::UNKNOWN_TABLE) => {
                String::new()
            }
            writer => writer?.concat(),
        };

        let name = format!("writer:{}", writer.to_lowercase());
        found.push((path.to_string(), LockEntry::new(name, EntryKind::Transaction, 0, writer)));
    }
    Ok(found)
}

fn labelled(label: Label) -> LockEntry {
    let name = format!("connection:{}:{}", label.connection, label.since);
    let entry = LockEntry::new(name, EntryKind::Transaction, label.connection.cast_signed(), label.key());
    LockEntry { since: label.time(), identity: Some(label.identity), function: Some(label.function), ..entry }
}

async fn rows(connection: &mut MySqlConnection, text: String) -> sqlx::Result<Vec<MySqlRow>> {
    raw_sql(AssertSqlSafe(text)).fetch_all(connection).await
}

/// Returns the first column of each row as text.
async fn texts(connection: &mut MySqlConnection, text: String) -> sqlx::Result<Vec<String>> {
    rows(connection, text).await?.iter().map(|row| row.try_get_unchecked(0)).collect()
}
