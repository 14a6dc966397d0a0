//! Reads and writes the rows that store the owners of a fence table.
//!
//! - The *marker* names the store of the first owner. Its `writer` has the store's id, and its `attempt` the second id
//!   (see `Row::alias`). Release 0.2.0 knows only this row.
//! - The *seal* closes the list of a ZooKeeper store, and has a digest of the first owner's chroot in its `attempt`.
//!   Without a seal, the list is open, and admits the chroots of the marker's store that have an entry or rows.
//! - An *entry* names a store and a chroot. It admits that owner if an operator has added it. Once the list is closed, the
//!   other entries only show `zklock doctor` which chroots write, so a process that writes one late gains nothing.
//!
//! The seal's key and each added entry's `writer` have the marker's id, so the list ends when 0.2.0 adopts the table for
//! another store. The other columns make all these rows look like the closed floor row of a store that does not exist,
//! which no sweep deletes.

use sha2::{Digest, Sha256};
use uuid::Uuid;

use super::{Claimant, Permission};
use crate::{
    token::Ensemble,
    transaction::{
        driver::{
            DialectName,
            statements::{Statement::Write, Statements},
        },
        fence_row::CLOSED,
    },
};

const MARKER: &str = "floor:owner";

/// The `ensemble` of all rows of the list.
const NO_STORE: &[u8; 16] = b"zklock: owner v1";

/// The `attempt` of an entry that an operator has added.
const ADDED: &[u8] = b"added";

/// The length of the longest chroot that an entry's key shows, which leaves room for the rest of that key.
const LONGEST_NAME: usize = 400;

impl Claimant {
    /// Compares the claimant with the owners. Returns `None` if the table has no marker that meets `condition`, or if
    /// its list is open and no chroot has written yet.
    pub(super) async fn read_verdict<S: Statements>(
        &self,
        connection: &mut S,
        condition: &str,
    ) -> Result<Option<Permission>, S::Error> {
        let is_marker = format!("path = '{MARKER}' AND {condition}");
        let marker = self.find(connection, &["writer", "attempt"], &is_marker).await?;
        let Some(marker) = marker else { return Ok(None) };
        let Some(first) = ids(&marker).next() else { return Ok(Some(Permission::Refused(None))) };

        let is_same_store = ids(&marker).any(|id| id == self.ensemble || Some(id) == self.alias);
        if is_same_store {
            let Some(is_admitted) = self.admits_chroot(connection, first).await? else { return Ok(None) };
            if is_admitted {
                return Ok(Some(Permission::Accepted));
            }
        }

        let is_added = format!(
            "path IN ('{}', '{}') AND writer = {} AND attempt = {}",
            self.entry_key(self.ensemble),
            self.entry_key(self.alias.unwrap_or(self.ensemble)),
            bytes(S::DIALECT, &first.to_bytes()),
            bytes(S::DIALECT, ADDED),
        );
        Ok(Some(match self.find(connection, &["writer"], &is_added).await? {
            Some(_) => Permission::Accepted,
            None => Permission::Refused(Some(if is_same_store { self.ensemble } else { first })),
        }))
    }

    /// Returns whether the list of the store `first` admits the claimant's chroot, or `None` if any chroot may close it.
    async fn admits_chroot<S: Statements>(
        &self,
        connection: &mut S,
        first: Ensemble,
    ) -> Result<Option<bool>, S::Error> {
        let Some(chroot) = &self.chroot else { return Ok(Some(true)) };
        let seal = self.find(connection, &["attempt"], &format!("path = '{}'", seal_key(first))).await?;
        match seal {
            Some(digest) => Ok(Some(digest == hex::encode(chroot_digest(chroot)))),
            None => self.is_known_chroot(connection, chroot).await,
        }
    }

    /// Returns whether the claimant has a chroot that it should enter in the list.
    pub(super) async fn lacks_entry<S: Statements>(&self, connection: &mut S) -> Result<bool, S::Error> {
        let is_entry = format!("path = '{}'", self.entry_key(self.ensemble));
        Ok(self.chroot.is_some()
            && self.may_write
            && self.find(connection, &["writer"], &is_entry).await?.is_none())
    }

    pub(super) async fn insert_entry<S: Statements>(&self, connection: &mut S) -> Result<(), S::Error> {
        let key = self.entry_key(self.ensemble);
        let insert = self.insert_unless_pending(S::DIALECT, &key, &self.select_row(S::DIALECT, &key, &[]));
        connection.run(Write(insert)).await.map(drop)
    }

    /// Creates the marker, unless it exists. With `closes_list`, the same statement creates the seal, so that no other
    /// chroot can find the marker alone and take the list for open.
    pub(super) async fn insert_marker<S: Statements>(
        &self,
        connection: &mut S,
        closes_list: bool,
    ) -> Result<(), S::Error> {
        let alias = self.alias.map(Ensemble::to_bytes);
        let mut rows = self.select_row(S::DIALECT, MARKER, alias.as_ref().map_or(&[], |id| id));
        if let Some(chroot) = self.chroot.as_ref().filter(|_| closes_list) {
            rows += " UNION ALL ";
            rows += &self.select_row(S::DIALECT, &seal_key(self.ensemble), &chroot_digest(chroot));
        }
        connection.run(Write(self.insert_unless_pending(S::DIALECT, MARKER, &rows))).await.map(drop)
    }

    /// Makes the claimant the only owner, whichever stores have owned the table.
    pub(crate) async fn replace_owners<S: Statements>(&self, connection: &mut S) -> Result<(), S::Error> {
        if let Some(chroot) = &self.chroot {
            self.store_row(connection, &seal_key(self.ensemble), self.ensemble, &chroot_digest(chroot))
                .await?;
        }

        // A marker that already names this store keeps its second id.
        let is_named =
            format!("path = '{MARKER}' AND writer = {}", bytes(S::DIALECT, &self.ensemble.to_bytes()));
        if self.find(connection, &["writer"], &is_named).await?.is_none() {
            self.store_row(connection, MARKER, self.ensemble, &[]).await?;
        }
        Ok(())
    }

    /// Admits the claimant beside the existing owners, or as the first owner of a table that has none.
    pub(crate) async fn add_to_owners<S: Statements>(&self, connection: &mut S) -> Result<(), S::Error> {
        // A table without a marker belongs to the store of its rows, which must stay an owner.
        if let Permission::Refused(Some(ensemble)) = self.claim_unlisted(connection).await? {
            Self { ensemble, chroot: None, ..self.clone() }.insert_marker(connection, false).await?;
        }

        let marker = self.find(connection, &["writer"], &format!("path = '{MARKER}'")).await?;
        let first = marker.and_then(|marker| ids(&marker).next()).unwrap_or(self.ensemble);
        self.store_row(connection, &self.entry_key(self.ensemble), first, ADDED).await
    }

    /// Creates or overwrites the row `key`.
    async fn store_row<S: Statements>(
        &self,
        connection: &mut S,
        key: &str,
        writer: Ensemble,
        attempt: &[u8],
    ) -> Result<(), S::Error> {
        let insert = self.insert(S::DIALECT, &self.select_row(S::DIALECT, key, attempt), "TRUE");
        connection.run(Write(insert)).await?;

        let writer = bytes(S::DIALECT, &writer.to_bytes());
        let attempt = bytes(S::DIALECT, attempt);
        let update =
            format!("UPDATE {} SET writer = {writer}, attempt = {attempt} WHERE path = '{key}'", self.table);
        connection.run(Write(update)).await.map(drop)
    }

    /// Returns a query that yields the row `key`, with the claimant's id as its `writer`.
    fn select_row(&self, dialect: DialectName, key: &str, attempt: &[u8]) -> String {
        let [ensemble, token, attempt, writer] =
            [&NO_STORE[..], &CLOSED, attempt, &self.ensemble.to_bytes()].map(|value| bytes(dialect, value));
        format!(
            "SELECT '{key}' AS path, {ensemble} AS ensemble, {token} AS token, {attempt} AS attempt, {writer} AS writer"
        )
    }

    /// Returns the statement that creates the missing ones of `rows`, whose first row has the key `key`.
    ///
    /// The application may keep the inserting transaction open for long. On PostgreSQL, that transaction holds an
    /// advisory lock, which tells the other calls of the same owner not to wait for the row.
    fn insert_unless_pending(&self, dialect: DialectName, key: &str, rows: &str) -> String {
        let id = bytes(dialect, &self.ensemble.to_bytes());
        let stored_id = if dialect == DialectName::Postgres { "uuid_send(ensemble)" } else { "ensemble" };
        let is_current = match self.server_table.as_deref().filter(|_| dialect != DialectName::Sqlite) {
            Some(server) => format!("EXISTS (SELECT 1 FROM {server} WHERE {stored_id} = {id})"),
            None => "TRUE".to_owned(),
        };
        if dialect != DialectName::Postgres {
            return self.insert(dialect, rows, &is_current);
        }

        let lock =
            format!("hashtextextended(encode({id}, 'hex') || '{}', 7811041735130241)", self.chroot_name());
        let is_free = format!(
            "CASE WHEN pg_try_advisory_lock_shared({lock}) THEN pg_advisory_unlock_shared({lock}) END"
        );
        format!(
            "WITH inserted AS ({} RETURNING CASE WHEN path = '{key}' THEN pg_advisory_xact_lock({lock}) END) \
             SELECT WHERE false",
            self.insert(dialect, rows, &format!("{is_current} AND (SELECT {is_free})"))
        )
    }

    /// Returns the statement that creates the missing ones of `rows`, if `condition` holds.
    fn insert(&self, dialect: DialectName, rows: &str, condition: &str) -> String {
        let into = format!(
            "INTO {} (path, ensemble, token, attempt, writer) SELECT * FROM ({rows}) listed WHERE {condition}",
            self.table
        );
        match dialect {
            DialectName::Postgres => format!("INSERT {into} ON CONFLICT (path) DO NOTHING"),
            DialectName::MySql => format!("INSERT IGNORE {into}"),
            DialectName::Sqlite => format!("INSERT OR IGNORE {into}"),
        }
    }

    /// Returns the key of the claimant's entry. `id` is one of its store's ids.
    pub(super) fn entry_key(&self, id: Ensemble) -> String {
        format!("{MARKER}:{}{}", hex::encode(id.to_bytes()), self.chroot_name())
    }

    fn chroot_name(&self) -> String {
        chroot_name(self.chroot.as_deref().unwrap_or_default())
    }
}

fn seal_key(store: Ensemble) -> String {
    format!("floor:list:{}", hex::encode(store.to_bytes()))
}

/// Returns the text by which an entry names `chroot`. That text is short, and needs no escapes in SQL.
pub(crate) fn chroot_name(chroot: &str) -> String {
    let is_plain = chroot.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte));
    if is_plain && chroot.len() <= LONGEST_NAME {
        return chroot.to_owned();
    }
    format!("#{}", hex::encode(chroot_digest(chroot)))
}

/// Returns the 16 bytes by which a seal names `chroot`.
pub(crate) fn chroot_digest(chroot: &str) -> Vec<u8> {
    Sha256::digest(chroot)[..16].to_vec()
}

/// Returns the ids in a sequence of hexadecimal digits.
pub(super) fn ids(digits: &str) -> impl Iterator<Item = Ensemble> {
    digits.as_bytes().chunks(32).filter_map(|id| Uuid::try_parse_ascii(id).ok()).map(Ensemble::new)
}

pub(super) fn bytes(dialect: DialectName, bytes: &[u8]) -> String {
    literal(dialect, &hex::encode(bytes))
}

pub(super) fn literal(dialect: DialectName, digits: &str) -> String {
    match dialect {
        DialectName::Postgres => format!("decode('{digits}', 'hex')"),
        DialectName::MySql | DialectName::Sqlite => format!("X'{digits}'"),
    }
}
