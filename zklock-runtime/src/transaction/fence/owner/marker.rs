//! Compares a lock store with the owners of a fence table, and makes it the first owner of a table that has none.

use std::sync::Arc;

use uuid::Uuid;

use super::{
    list::{bytes, ids, literal},
    open_list::IS_WRITTEN,
};
use crate::{
    token::Ensemble,
    transaction::{
        driver::{
            DialectName,
            statements::{
                Statement::{Read, Write},
                Statements,
            },
        },
        fence_row::{CLOSED, Row, floor},
        pool::tables::TABLE,
    },
};

/// The condition for the floor rows, whose keys end with hexadecimal digits.
const IS_FLOOR: &str = "path BETWEEN 'floor:0' AND 'floor:g'";

/// The condition for the rows of paths. Every key meets its first half, which satisfies MySQL's `sql_safe_updates`.
const IS_PATH: &str = "path >= '/' AND path NOT LIKE 'floor:%'";

/// A lock store that is about to write to a fence table.
#[derive(Clone, Debug)]
pub(crate) struct Claimant {
    pub(crate) table: Arc<str>,
    pub(crate) ensemble: Ensemble,
    pub(crate) alias: Option<Ensemble>,
    /// See [`Row::chroot`].
    pub(crate) chroot: Option<Arc<str>>,
    /// The key of the row that the claimant is about to write, or an empty text.
    pub(crate) key: String,
    /// See [`Row::server_table`].
    pub(crate) server_table: Option<Arc<str>>,
    /// Whether the connection may write the owners. If not, the existing rows decide alone.
    pub(crate) may_write: bool,
}

/// Whether a [`Claimant`] may write to its table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    Accepted,
    /// The claimant is accepted, but the marker is part of a transaction that may still be rolled back.
    Uncommitted,
    /// The table belongs to this store, or to an unknown one that has adopted the claimant's rows. The
    /// claimant's own id means that another chroot owns the table.
    Refused(Option<Ensemble>),
}

impl Permission {
    /// Returns the verdict after the statements that led to it have been committed.
    pub(crate) fn committed(self) -> Self {
        if self == Self::Uncommitted { Self::Accepted } else { self }
    }
}

impl Claimant {
    /// Returns a claimant of the table to which the connection's search path leads.
    pub(crate) fn new(ensemble: Ensemble, alias: Option<Ensemble>, chroot: Option<&str>) -> Self {
        let chroot = chroot.map(Into::into);
        Self {
            table: TABLE.into(),
            ensemble,
            alias,
            chroot,
            key: String::new(),
            server_table: None,
            may_write: true,
        }
    }

    pub(crate) fn of(row: &Row) -> Self {
        let id = |bytes| Ensemble::new(Uuid::from_bytes(bytes));
        Self {
            table: row.table.clone(),
            ensemble: id(row.ensemble),
            alias: row.alias.map(id),
            chroot: row.chroot.clone(),
            key: row.key.clone(),
            server_table: row.server_table.clone(),
            may_write: true,
        }
    }

    /// Compares the claimant with the table's owners, and makes it the owner of a table that has none. An accepted
    /// chroot gets an entry in the list.
    pub(crate) async fn claim<S: Statements>(&self, connection: &mut S) -> Result<Permission, S::Error> {
        let verdict = self.claim_unlisted(connection).await?;
        if !matches!(verdict, Permission::Refused(_)) && self.lacks_entry(connection).await? {
            self.insert_entry(connection).await?;
        }
        Ok(verdict)
    }

    /// Does the same as [`claim`](Self::claim), but writes no entry.
    pub(super) async fn claim_unlisted<S: Statements>(
        &self,
        connection: &mut S,
    ) -> Result<Permission, S::Error> {
        if let Some(verdict) = self.read_verdict(connection, "TRUE").await? {
            return Ok(verdict);
        }

        let own_floor =
            self.find(connection, &["token"], &format!("path = '{}'", floor(self.ensemble))).await?;
        if own_floor == Some(hex::encode(CLOSED)) {
            return Ok(Permission::Refused(None));
        }
        if let Some(rival) = self.find_rival(connection, own_floor.is_some()).await? {
            return Ok(Permission::Refused(ids(&rival).next()));
        }

        if let Some(chroot) = self.chroot.as_ref().filter(|_| !self.may_write)
            && self.is_known_chroot(connection, chroot).await? == Some(false)
        {
            return Ok(Permission::Refused(Some(self.ensemble)));
        }
        if self.ensemble == Ensemble::MEMORY || !self.may_write {
            return Ok(Permission::Accepted);
        }

        // Several chroots may have written the existing rows, so their list stays open. The rows that the claimant takes
        // over from `memory:` do not count.
        let closes_list = self.chroot.is_some() && !self.has_rows(connection).await?;
        self.take_over_from_memory(connection, &own_floor.unwrap_or_default()).await?;
        self.insert_marker(connection, closes_list).await?;
        Ok(match self.read_verdict(connection, "TRUE").await? {
            Some(refused @ Permission::Refused(_)) => refused,
            _ => Permission::Uncommitted,
        })
    }

    /// Returns the verdict of the existing owners, unless a claim has something to write. This serves an open
    /// transaction on PostgreSQL. At SERIALIZABLE it reads nothing, because the read would conflict with the new fence
    /// rows of other paths.
    pub(crate) async fn peek<S: Statements>(
        &self,
        connection: &mut S,
    ) -> Result<Option<Permission>, S::Error> {
        let verdict = self
            .read_verdict(connection, "current_setting('transaction_isolation') <> 'serializable'")
            .await?;
        let must_write = verdict == Some(Permission::Accepted) && self.lacks_entry(connection).await?;
        Ok(verdict.filter(|_| !must_write))
    }

    /// Returns whether any store except `memory:` has committed a path's row in this table.
    pub(super) async fn has_rows<S: Statements>(&self, connection: &mut S) -> Result<bool, S::Error> {
        let memory = bytes(S::DIALECT, &Ensemble::MEMORY.to_bytes());
        let is_row = format!("{IS_PATH} AND {IS_WRITTEN} AND ensemble <> {memory}");
        Ok(self.find(connection, &["ensemble"], &is_row).await?.is_some())
    }

    /// Returns the id of another store that has fenced a path in this table. A row that is closed or unused
    /// comes from a call that never committed.
    async fn find_rival<S: Statements>(
        &self,
        connection: &mut S,
        has_floor: bool,
    ) -> Result<Option<String>, S::Error> {
        let harmless = [self.ensemble, self.alias.unwrap_or(self.ensemble), Ensemble::MEMORY];
        let harmless = harmless.map(|id| bytes(S::DIALECT, &id.to_bytes())).join(", ");
        let is_rival = format!("ensemble NOT IN ({harmless}) AND token <> {}", bytes(S::DIALECT, &CLOSED));

        // A store creates its floor row when it begins to use a table. The usual table has only ours, and
        // may be too large to be searched within the call's `timeout`.
        if has_floor
            && self.find(connection, &["ensemble"], &format!("{IS_FLOOR} AND {is_rival}")).await?.is_none()
        {
            return Ok(None);
        }
        self.find(connection, &["ensemble"], &format!("{IS_PATH} AND writer <> 'unused' AND {is_rival}"))
            .await
    }

    /// Adopts the rows of `memory:`, and closes its floor row for the processes that are still running.
    /// `floor_token` is the token of the claimant's own floor row, in hexadecimal.
    async fn take_over_from_memory<S: Statements>(
        &self,
        connection: &mut S,
        floor_token: &str,
    ) -> Result<(), S::Error> {
        let table = &self.table;
        let closed = bytes(S::DIALECT, &CLOSED);
        let is_open_floor = format!("path = '{}' AND token <> {closed}", floor(Ensemble::MEMORY));
        if self.find(connection, &["ensemble"], &is_open_floor).await?.is_none() {
            return Ok(());
        }

        // On MySQL, the UPDATE would lock every row of the table even if it changed none.
        let is_row = format!("{IS_PATH} AND ensemble = {}", bytes(S::DIALECT, &Ensemble::MEMORY.to_bytes()));
        if self.find(connection, &["ensemble"], &is_row).await?.is_some() {
            let owner = bytes(S::DIALECT, &self.ensemble.to_bytes());
            let token = literal(S::DIALECT, floor_token);
            let empty = bytes(S::DIALECT, &[]);
            let adopt = format!(
                "UPDATE {table} SET ensemble = {owner}, token = {token}, attempt = {empty}, writer = {empty} \
                 WHERE {is_row}"
            );
            connection.run(Write(adopt)).await?;
        }

        // The floor row is closed last, so that a concurrent claim cannot skip the rows above too early.
        let close = format!("UPDATE {table} SET attempt = token, token = {closed} WHERE {is_open_floor}");
        connection.run(Write(close)).await.map(drop)
    }

    /// Returns the bytes of `columns` in hexadecimal, from any row that meets `condition`.
    pub(super) async fn find<S: Statements>(
        &self,
        connection: &mut S,
        columns: &[&str],
        condition: &str,
    ) -> Result<Option<String>, S::Error> {
        let value = match S::DIALECT {
            DialectName::Postgres => format!("encode({}, 'hex')", columns.join(" || ")),
            DialectName::MySql => format!("CAST(LOWER(HEX(CONCAT({}))) AS BINARY)", columns.join(", ")),
            DialectName::Sqlite => format!("lower(hex({}))", columns.join(") || hex(")),
        };
        let query = format!("SELECT {value} AS value FROM {} WHERE {condition} LIMIT 1", self.table);
        connection.run(Read(query)).await
    }
}
