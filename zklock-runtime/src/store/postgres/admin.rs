//! Lists and breaks the locks in PostgreSQL.
//!
//! A lock that a transaction has taken itself is an advisory lock on a hash of the path, so
//! `pg_locks` does not show the path. This module reads the paths from the fence rows that open
//! transactions have updated and from the queues, and matches their hashes with the advisory locks.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use sqlx::{Row as _, postgres::PgRow};
use uuid::Uuid;

use super::{
    Keys, Postgres, break_note,
    connection::Connection,
    holder::HOLDERS,
    job,
    signal::Delivery,
    statements::{self, BEGIN_READ, Quoted, wake_next},
};
use crate::{
    error::{
        Error,
        code::{code, pg},
    },
    path::LockPath,
    store::{
        admin::{EntryKind, LockEntry, PathRange},
        queue::{
            admin::{AdminClient, AdminServer, CHUNK, JobChunk, Row, Transactions},
            server::Server,
        },
        sql::{admin, kinds::KIND},
    },
};

impl AdminServer for Postgres {
    type Client = Connection;

    async fn open_client(&self) -> Result<Connection, Error> {
        self.open_connection().await.map_err(|error| self.convert(error))
    }

    async fn remove(&self, connection: &mut Connection, holder: &LockEntry) -> Result<bool, Error> {
        if holder.kind == EntryKind::Transaction {
            return self.terminate(connection, holder).await;
        }

        let entry = format!(
            "path = {} AND ticket = {} AND session::text = {}",
            Quoted(holder.path()),
            holder.number,
            Quoted(&holder.owner)
        );
        let gone =
            format!("WITH gone AS (DELETE FROM zklock_line WHERE {entry} RETURNING path, ticket, kind)");
        // The `UNION ALL` adds a row for the deleted entry, so the result shows whether the entry
        // existed even if there is no waiter to notify.
        let text = format!(
            "{}{} UNION ALL SELECT 0, NULL FROM gone; {}",
            statements::begin(),
            wake_next(&gone, None, connection.inventory.may_notify),
            statements::check_none_left("zklock_line", &entry)
        );

        let rows = connection.run(text).await.map_err(|error| self.convert(error))?;
        Ok(!rows.is_empty())
    }

    fn convert(&self, error: sqlx::Error) -> Error {
        match code(&error).as_deref() {
            Some(pg::UNKNOWN_TABLE) => admin::no_tables(&self.address()),
            _ if pg::is_login_rejected(&error) || pg::is(&error, &[pg::INSUFFICIENT_PRIVILEGE]) => {
                Error::refused_by_database(&error)
            }
            _ => self.options.failed(self.address(), error),
        }
    }
}

impl AdminClient for Connection {
    type Error = sqlx::Error;

    async fn entries_after(&mut self, path: &str, ticket: i64) -> sqlx::Result<Vec<Row>> {
        // Disable sorting, so that the query uses the index. With stale table statistics, the
        // planner might otherwise sort all rows.
        let text = format!(
            "{BEGIN_READ} SET LOCAL enable_sort = off; \
             SELECT l.path, l.ticket, l.session::text, {KIND}, \
             (SELECT identity FROM zklock_session WHERE id = l.session), l.function, \
             (date_part('epoch', l.since) * 1000000)::int8, \
             (SELECT beat FROM zklock_session WHERE id = l.session), \
             (SELECT lease::int8 FROM zklock_session WHERE id = l.session) \
             FROM zklock_line l WHERE (l.path, l.ticket) > ({}, {ticket}) ORDER BY l.path, l.ticket LIMIT {CHUNK}; ",
            Quoted(path)
        );
        self.run(text).await?.iter().map(admin::read_entry).collect()
    }

    async fn transactions(
        &mut self,
        range: PathRange<'_>,
        queued: &[&str],
        _: Option<&str>,
    ) -> sqlx::Result<Transactions> {
        let mut found = Transactions::default();
        let mut by_key: HashMap<_, _> = holders(self, "true").await?.into_iter().collect();
        if by_key.is_empty() {
            return Ok(found);
        }

        // The fence row of a new path is not visible before its transaction commits. The path may
        // still be known from a waiter, or because the operator has given it as the prefix.
        let known = queued.iter().chain([&range.prefix]).filter(|path| range.contains(path));
        let known: Vec<_> = known.filter_map(|path| LockPath::new(path).ok()).collect();
        for path in written_paths(self, range).await?.into_iter().chain(known) {
            found
                .holders
                .extend(by_key.remove(&Keys::of(&path).held).map(|holder| (path.to_string(), holder)));
        }

        // No path was found for the remaining advisory locks. Some belong to other programs, and
        // some to transactions that have ended since the first query. Query again, and keep only
        // the holders that are still there and have zklock's `application_name`. That name also
        // tells which of a holder's advisory locks is the lock on the path.
        let mut seen: HashSet<_> = found.holders.iter().map(|(_, holder)| holder.name.clone()).collect();
        let earlier: HashSet<_> = by_key.into_values().map(|holder| holder.name).collect();
        for (key, holder) in holders(self, "is_path").await? {
            if earlier.contains(&holder.name) && seen.insert(holder.name.clone()) {
                found.without_path.push((format!("hash:{key:016x}"), holder));
            }
        }
        Ok(found)
    }

    async fn transaction_on(&mut self, path: &LockPath) -> sqlx::Result<Option<LockEntry>> {
        let mut found = holders(self, &format!("key = {}", Keys::of(path).held)).await?;
        Ok(found.pop().map(|(_, holder)| holder))
    }

    async fn job_record(&mut self, key: &str) -> sqlx::Result<Option<i64>> {
        job::read_after(self, BEGIN_READ, key).await.map(|(stored, _)| stored)
    }

    async fn job_records(&mut self, prefix: &str, cursor: Option<&str>) -> sqlx::Result<JobChunk> {
        let text = format!(
            "{BEGIN_READ} SET LOCAL enable_sort = off; \
             SELECT path, permits FROM zklock_permits WHERE path >= {} ORDER BY path LIMIT {CHUNK}; ",
            Quoted(cursor.unwrap_or(prefix))
        );

        let rows = self.run(text).await?;
        admin::job_chunk(rows.iter().map(|row| Ok((row.try_get(0)?, row.try_get(1)?))), prefix)
    }

    async fn write_break_note(&mut self, holder: &LockEntry) -> sqlx::Result<()> {
        break_note::write(self, holder).await
    }

    async fn withdraw_break_note(&mut self, holder: &LockEntry) -> sqlx::Result<()> {
        break_note::withdraw(self, holder).await
    }

    async fn find_break_note(&mut self, writer: Uuid, _: Uuid) -> sqlx::Result<bool> {
        break_note::exists(self, writer).await
    }
}

impl Postgres {
    /// Terminates the backend of a transaction lock, and waits until its transaction has ended.
    async fn terminate(&self, connection: &mut Connection, holder: &LockEntry) -> Result<bool, Error> {
        // Identify the transaction by its virtual transaction id as well as the pid. That id is not
        // reused, so a later transaction on the same backend is not terminated by mistake.
        let same = format!(
            "FROM pg_locks WHERE locktype = 'virtualxid' AND granted AND pid = {} AND virtualxid = {}",
            holder.number,
            Quoted(&holder.owner)
        );

        let delivery = connection.terminate(holder.number, &format!("EXISTS (SELECT {same})")).await;
        match delivery.map_err(|error| self.convert(error))? {
            Delivery::Sent => {}
            Delivery::NotFound => return Ok(false),
            Delivery::AwaitsStandby => {
                let why = "the lock was not broken. The holder has committed and waits for a synchronous \
                    standby; repair the standby";
                return Err(Error::backend(LockPath::new(holder.path()).ok(), why));
            }
            Delivery::Hidden => {
                let reason = "this role cannot see whether the holder has committed and waits for a \
                    synchronous standby; grant the role `pg_read_all_stats` and `pg_signal_backend`";
                return Err(Error::refused(None, reason.to_owned()));
            }
        }

        let is_open = format!("{BEGIN_READ} SELECT 1 {same}; ");
        while !connection.run(is_open.clone()).await.map_err(|error| self.convert(error))?.is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(true)
    }
}

/// Returns the holders of the advisory locks that match `condition`, each with the lock's key. In
/// each entry, `number` is the backend's pid and `owner` is its virtual transaction id.
async fn holders(connection: &mut Connection, condition: &str) -> sqlx::Result<Vec<(i64, LockEntry)>> {
    let text = format!(
        "{BEGIN_READ} SELECT key, pid::int8, virtualtransaction, identity, function, \
         (date_part('epoch', since) * 1000000)::int8 FROM ({HOLDERS}) holders WHERE pid IS NOT NULL AND {condition}; "
    );

    let read = |row: &PgRow| {
        let pid: i64 = row.try_get(1)?;
        let transaction: String = row.try_get(2)?;
        let name = format!("backend:{pid}:{transaction}");
        let holder = LockEntry {
            identity: row.try_get(3)?,
            function: row.try_get(4)?,
            since: admin::time(row.try_get(5)?),
            ..LockEntry::new(name, EntryKind::Transaction, pid, transaction)
        };
        Ok((row.try_get(0)?, holder))
    };

    connection.run(text).await?.iter().map(read).collect()
}

/// Returns the paths in `range` whose fence rows an open transaction may have updated. The result is
/// empty if the fence table is missing or this role may not read it.
async fn written_paths(connection: &mut Connection, range: PathRange<'_>) -> sqlx::Result<Vec<LockPath>> {
    // When a transaction updates a row, PostgreSQL writes its id to `xmax` in the old row version.
    // `pg_locks` omits the id of a released savepoint, so select every row whose `xmax` is no older
    // than the oldest open transaction. The caller compares the paths with the advisory locks.
    let text = format!(
        "{BEGIN_READ} SELECT path FROM zklock_fence WHERE path >= {} AND starts_with(path, {}) AND xmax <> '0' \
         AND age(xmax) <= (SELECT max(age(transactionid)) FROM pg_locks WHERE locktype = 'transactionid' AND granted); ",
        Quoted(range.from),
        Quoted(range.prefix)
    );

    match connection.run(text).await {
        Err(error)
            if matches!(code(&error).as_deref(), Some(pg::UNKNOWN_TABLE | pg::INSUFFICIENT_PRIVILEGE)) =>
        {
            Ok(Vec::new())
        }
        rows => Ok(rows?.iter().filter_map(|row| LockPath::new(row.try_get(0).ok()?).ok()).collect()),
    }
}
