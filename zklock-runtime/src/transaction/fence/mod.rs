//! The fence table, which stops a stale holder from committing (G2).
//!
//! `zklock_fence` has one row per path, with the highest fencing token that has committed there. A
//! transaction first advances that row, which means that it writes its own token to the row. The
//! update fails if a newer holder has written the row, and the row lock makes the next holder's
//! transaction wait.
//!
//! Tokens are comparable only within one lock store, which is called an ensemble here. A token of
//! a database or Redis store has two parts. The high-order part is the *run*, which grows whenever
//! the store may have lost its latest tokens, as in a crash. The low-order part counts within the
//! run.
//!
//! Each ensemble has a *floor row*: a row that belongs to no path and keeps the highest token of
//! all deleted rows. Every new row starts with that token, so deleting the row of a path does not
//! let a stale holder of the path commit.
//!
//! `sweep` deletes old rows and raises the floor to their tokens. `adopt` moves rows to another
//! ensemble, `list` handles many rows at once, `local` knows which pools reach the lock tables,
//! `unused` removes the rows that another ensemble has created but never written, and `table`
//! declares the statements that each dialect provides. `row_wait` and `row_check` wait for a row that an earlier
//! transaction still has locked, and `function` decides whether a PostgreSQL function advances the row.

mod adopt;
pub(super) mod function;
pub(super) mod list;
mod local;
pub(crate) mod row_check;
pub(super) mod row_wait;
mod sweep;
mod table;
pub(super) mod unused;

use std::{collections::HashSet, hash::BuildHasher, sync::Arc, time::Duration};

use sha2::{Digest, Sha256};
use sqlx::{ColumnIndex, ConnectOptions, Connection, Decode, Pool, Type};
use uuid::Uuid;

pub(crate) use self::{
    adopt::adopt,
    list::{advance_all, advance_all_joined},
    local::LockTables,
    sweep::{clean_up, next_page},
    table::{FenceTable, Old},
};
use super::{
    driver::Database,
    pool::{
        create_table::{Created, NotReady, Table, create_table},
        state::PoolState,
        tables::{Found, TABLE},
    },
};
use crate::{
    background::clock::Tick,
    boxed::outlined,
    hold::Hold,
    token::{Ensemble, FencingToken},
};

/// The values that one transaction writes to the fence row of one path.
#[derive(Clone, Debug)]
pub struct Row {
    /// The name of the fence table.
    pub(crate) table: Arc<str>,
    pub(crate) key: String,
    /// The key of the floor row, a special row that each lock store has in the fence table. New
    /// rows start with the token of the floor row.
    pub(crate) floor: String,
    pub(crate) ensemble: [u8; 16],
    /// A second id of the same lock store. A ZooKeeper ensemble can have one id at its root and
    /// another below a chroot, and releases up to 0.1.3 could switch between them.
    pub(crate) alias: Option<[u8; 16]>,
    pub(crate) token: [u8; FencingToken::LENGTH],
    /// The unique id of this acquisition of the lock. A row accepts the same token twice only if
    /// this id matches, which lets one holder run several transactions.
    pub(crate) attempt: [u8; 16],
    /// The id of the transaction. If the reply to COMMIT is lost, finding this id in the row proves
    /// that the transaction committed.
    pub(crate) writer: [u8; 16],
    /// The qualified name of the `zklock_server` table, which stores the lock store's id. This is
    /// `Some` only if that table is known to be in the same database as the fence table.
    ///
    /// The fence row is then created only if the stored id still equals `ensemble`. A TRUNCATE or a
    /// restore changes the id, and a fence row with the old id would reject every later holder.
    pub(crate) server_table: Option<Arc<str>>,
}

/// The contents of a fence row, as read from the database.
#[derive(Clone, Debug)]
pub struct Stored {
    pub(crate) ensemble: Vec<u8>,
    pub(crate) token: Vec<u8>,
    pub(crate) attempt: Vec<u8>,
    pub(crate) writer: Vec<u8>,
}

impl PoolState {
    /// Creates the fence row unless it is already known to exist. This runs before BEGIN, because
    /// two transactions that insert the same row would block each other.
    pub(crate) async fn prepare_row<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        row: &Row,
    ) -> Result<(), NotReady> {
        let hash = self.row_hash(&row.key);
        if self.common.rows.lock().contains(hash) {
            return Ok(());
        }
        let row = self.with_server_table(row);
        create::<DB>(connection, &row, CreateIn::NoTransaction { migrate: self.common.migrates }).await?;
        self.common.rows.lock().insert(hash);
        Ok(())
    }

    pub(super) fn with_server_table(&self, row: &Row) -> Row {
        Row { server_table: self.lock_tables.server_table(row.ensemble), ..row.clone() }
    }

    /// Creates the fence table if it is missing, once per pool. This opens its own connection,
    /// because the pool may be exhausted. Errors are ignored, since the next statement that uses
    /// the table reports the problem.
    pub(crate) async fn ensure_fence_table<DB: Database>(&self, pool: &Pool<DB>) {
        if !self.common.migrates || self.tables.are_located() {
            return;
        }
        let Ok(mut connection) = outlined(pool.connect_options().connect()).await else { return };
        let is_there = match DB::read_row(&mut connection, TABLE, "").await {
            Err(error) if DB::is_missing_table(&error) => {
                matches!(create_table::<DB>(&mut connection, Table::Fence, TABLE).await, Ok(Created::Yes))
            }
            looked => looked.is_ok(),
        };
        if is_there {
            self.tables.remember(Found::default());
        }
        let _ = connection.close().await;
    }

    /// Prepares for a statement that creates `row` itself, and needs only the fence table and the
    /// floor row. The first call for a pool and lock store creates `row`, which also creates those
    /// two if they are missing. Later calls do nothing.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub(crate) async fn prepare_floor<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        row: &Row,
    ) -> Result<(), NotReady> {
        if !self.knows_floor(row) {
            outlined(self.prepare_row::<DB>(connection, row)).await?;
            self.remember_floor(row);
        }
        Ok(())
    }

    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub(super) fn knows_floor(&self, row: &Row) -> bool {
        self.common.rows.lock().contains(self.row_hash(&row.floor))
    }

    pub(super) fn remember_floor(&self, row: &Row) {
        self.common.rows.lock().insert(self.row_hash(&row.floor));
    }

    /// Returns whether the fence row is known to exist.
    pub(crate) fn knows_row(&self, row: &Row) -> bool {
        self.common.rows.lock().contains(self.row_hash(&row.key))
    }

    /// Records that the fence row exists.
    pub(crate) fn remember_row(&self, row: &Row) {
        self.common.rows.lock().insert(self.row_hash(&row.key));
    }

    /// Removes a row from the cache after it turned out not to exist. The floor row is removed too,
    /// because the whole table may have been emptied or dropped.
    pub(crate) fn forget_row(&self, row: &Row) {
        for key in [&row.key, &row.floor] {
            self.common.rows.lock().remove(self.row_hash(key));
        }
    }

    /// Returns the hash under which the cache records that a fence row exists. A hash collision is
    /// harmless. The later UPDATE then finds no row, and the row is created at that point.
    fn row_hash(&self, key: &str) -> u64 {
        self.hasher.hash_one(key)
    }
}

/// Whether a fence row is created inside a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CreateIn {
    /// Outside any transaction. `migrate` says whether a missing table is created too.
    NoTransaction { migrate: bool },
    /// Inside the caller's transaction. A missing table is not created, because on MySQL `CREATE
    /// TABLE` would commit that transaction. A statement that fails is not retried, because the
    /// error may have aborted the transaction.
    Outer,
}

/// Creates the fence row if it is missing. If necessary, this first creates the table and the floor
/// row, which supplies the initial token of new rows.
pub(crate) async fn create<DB: Database>(
    connection: &mut DB::Connection,
    row: &Row,
    within: CreateIn,
) -> Result<(), NotReady> {
    // If nothing exists yet, the loop needs three iterations: for the table, for the floor row that
    // new rows copy their token from, and for the row itself. The extra tries allow for other
    // processes that create or delete these concurrently.
    let mut tries = 8;
    let mut server_table = row.server_table.as_deref();
    loop {
        tries -= 1;
        let error = match attempt::<DB>(connection, row, server_table, within).await {
            Ok(true) => return Ok(()),
            Ok(false) => sqlx::Error::RowNotFound,
            Err(error) if DB::is_missing_table(&error) => {
                if within != (CreateIn::NoTransaction { migrate: true }) {
                    return Err(NotReady::NoTable(Table::Fence, None));
                }
                match create_table::<DB>(connection, Table::Fence, &row.table).await? {
                    Created::Yes => error,
                    Created::Unknown(error) => error,
                }
            }
            Err(error) if DB::is_conflict(&error) && within != CreateIn::Outer => error,
            // The connection may not read `zklock_server`, for example because an earlier user of
            // it switched roles. Try again without checking that table.
            Err(error) if DB::is_forbidden(&error) && server_table.is_some() && within != CreateIn::Outer => {
                server_table = None;
                error
            }
            Err(error) => return Err(NotReady::Failed(error)),
        };
        if tries == 0 || !matches!(error, sqlx::Error::Database(_) | sqlx::Error::RowNotFound) {
            return Err(NotReady::Failed(error));
        }
    }
}

async fn attempt<DB: Database>(
    connection: &mut DB::Connection,
    row: &Row,
    server_table: Option<&str>,
    within: CreateIn,
) -> sqlx::Result<bool> {
    // Check whether the row exists before inserting it. The insert locks the floor row, from which
    // it copies the initial token, and would have to wait while a cleanup of old rows has that row
    // locked.
    if DB::read_row(connection, &row.table, &row.key).await?.is_some() {
        return Ok(true);
    }
    // Do not check `server_table` before an insert that runs inside the caller's transaction. At
    // SERIALIZABLE, MySQL would keep the row of `zklock_server` locked until that transaction ends.
    // No process could connect to the lock store during that time.
    if DB::create_row(connection, row, server_table.filter(|_| within != CreateIn::Outer)).await?
        || DB::read_row(connection, &row.table, &row.key).await?.is_some()
    {
        return Ok(true);
    }
    if let Some(table) = server_table
        && !DB::has_ensemble(connection, table, &row.ensemble).await?
    {
        let why = "the lock tables were emptied or replaced after the lock was granted";
        return Err(sqlx::Error::Io(std::io::Error::other(why)));
    }
    // The insert may have done nothing because the floor row, which supplies the initial token, is
    // missing. Create only the floor row now, and let the caller retry. A concurrent cleanup of old
    // rows must be able to see the floor row in order to raise its token.
    let is_new = DB::create_floor(connection, &row.table, &row.floor, &row.ensemble).await?;
    // The insert did nothing, so either the floor row was missing or the fence row already exists.
    // If the floor row was there, report success. The reads above can miss an existing row when a
    // proxy sends them to a replica. If the row is really missing, the later UPDATE fails.
    Ok(!is_new)
}

/// The number of old fence rows that are deleted at a time. While a batch is being deleted, a call
/// that has to create a new fence row waits.
pub(super) const BATCH: usize = 500;

impl Row {
    pub(crate) fn new(hold: &Hold, writer: Uuid, table: Arc<str>) -> Self {
        let token = hold.token();
        Self {
            token: token.to_bytes(),
            alias: hold.ensemble_alias().map(Ensemble::to_bytes),
            attempt: hold.attempt().into_bytes(),
            writer: writer.into_bytes(),
            ..Self::named(&hold.fence_key(), token.ensemble(), table)
        }
    }

    /// Returns the fence row of a path, with a zero token, attempt and writer.
    pub(crate) fn named(fence_key: &str, ensemble: Ensemble, table: Arc<str>) -> Self {
        Self {
            table,
            key: key(fence_key),
            floor: floor(ensemble),
            ensemble: ensemble.to_bytes(),
            alias: None,
            token: [0; FencingToken::LENGTH],
            attempt: [0; 16],
            writer: [0; 16],
            server_table: None,
        }
    }

    /// Returns whether `stored` was written under the second id of this holder's lock store.
    pub(crate) fn has_alias_of(&self, stored: &Stored) -> bool {
        self.alias.is_some_and(|alias| stored.ensemble == alias)
    }

    /// Makes this holder write under its store's second id, if `stored` has that id. A stored row
    /// must keep its id, because releases up to 0.1.3 accept only one.
    pub(crate) fn use_id_of(&mut self, stored: &Stored) {
        if let Some(alias) = self.alias.as_mut().filter(|alias| stored.ensemble == **alias) {
            std::mem::swap(alias, &mut self.ensemble);
            self.floor = floor(Ensemble::new(Uuid::from_bytes(self.ensemble)));
        }
    }

    /// Returns whether this holder may overwrite the row `stored`. The row must come from the same
    /// lock store. It must also have a lower token, or have been written under the same acquisition
    /// of the lock (equal `token` and `attempt`).
    pub(crate) fn may_follow(&self, stored: &Stored) -> bool {
        (stored.ensemble == self.ensemble || self.has_alias_of(stored))
            && (stored.token[..] < self.token[..]
                || (stored.token == self.token && stored.attempt == self.attempt))
    }
}

impl Stored {
    /// Decodes a row with the columns `ensemble, token, attempt, writer`.
    pub(crate) fn read<R>(row: &R) -> sqlx::Result<Self>
    where
        R: sqlx::Row,
        usize: ColumnIndex<R>,
        Vec<u8>: for<'r> Decode<'r, R::Database> + Type<R::Database>,
    {
        Ok(Self {
            ensemble: row.try_get(0)?,
            token: row.try_get(1)?,
            attempt: row.try_get(2)?,
            writer: row.try_get(3)?,
        })
    }

    /// Formats the stored ensemble id in the same way as [`Ensemble`]'s `Display`.
    pub(crate) fn ensemble_name(&self) -> String {
        match Uuid::from_slice(&self.ensemble) {
            Ok(id) if id.into_bytes() == Ensemble::MEMORY.to_bytes() => Ensemble::MEMORY.to_string(),
            Ok(id) => id.to_string(),
            Err(_) => format!("{:02x?}", self.ensemble),
        }
    }
}

/// The maximum length in bytes of the `path` column, on every database.
const LONGEST: usize = 512;

/// Returns the row key for `path`: the path itself, or its hash if it is too long. Paths begin with
/// a slash, so they cannot collide with `sha256:` or `floor:` keys.
pub(super) fn key(path: &str) -> String {
    if path.len() <= LONGEST {
        return path.to_owned();
    }
    format!("sha256:{}", crate::hex::encode(&Sha256::digest(path.as_bytes())))
}

pub(crate) const FLOOR: &str = "floor:";

/// The highest possible token. A fence row that contains it rejects every lock holder.
///
/// This token shuts out the old lock store after the locks have moved to a new one. It becomes the
/// initial token of every fence row that the old store's holders create, so they cannot commit.
pub(super) const CLOSED: [u8; FencingToken::LENGTH] = [0xff; FencingToken::LENGTH];

pub(super) fn floor(ensemble: Ensemble) -> String {
    format!("{FLOOR}{}", Uuid::from_bytes(ensemble.to_bytes()).simple())
}

/// A bounded set of the fence rows that are known to exist. New entries go into `young`. When
/// `young` is full or has reached its age limit, `old` is discarded and `young` takes its place. This
/// evicts the oldest entries without scanning.
#[derive(Debug, Default)]
pub(crate) struct KnownRows {
    young: HashSet<u64>,
    old: HashSet<u64>,
    /// The time from which the age of `young` is counted.
    since: Option<Tick>,
}

impl KnownRows {
    const GENERATION: usize = 16 * 1024;
    /// An entry must expire before a sweep may delete its row, which it does after a day. Otherwise a joined
    /// call on MySQL would search for the deleted row, and lock the gap that other paths need for their rows.
    const AGE_LIMIT: Duration = Duration::from_hours(6);

    fn contains(&mut self, hash: u64) -> bool {
        self.expire(Tick::now());
        self.young.contains(&hash) || self.old.contains(&hash)
    }

    fn insert(&mut self, hash: u64) {
        if self.young.len() >= Self::GENERATION {
            self.old = std::mem::take(&mut self.young);
        }
        self.since.get_or_insert_with(Tick::now);
        self.young.insert(hash);
    }

    fn expire(&mut self, now: Tick) {
        let age = self.since.map_or(Duration::ZERO, |since| now.since(since));
        if age >= 2 * Self::AGE_LIMIT {
            *self = Self::default();
        } else if age >= Self::AGE_LIMIT {
            self.old = std::mem::take(&mut self.young);
            self.since = Some(now);
        }
    }

    fn remove(&mut self, hash: u64) {
        self.young.remove(&hash);
        self.old.remove(&hash);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_forgotten_before_a_sweep_may_delete_it() {
        for step in 1..24 {
            let (mut known, start) = (KnownRows::default(), Tick::now());
            known.insert(1);
            assert!(known.contains(1));
            for hours in (0..23).step_by(step).chain([23]) {
                known.expire(start + Duration::from_hours(hours));
            }
            assert!(!known.contains(1), "a call every {step} hours kept the row");
        }
    }
}
