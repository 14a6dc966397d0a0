mod sweep;
mod table;

use std::{
    collections::{HashMap, HashSet, hash_map::RandomState},
    fmt::Write,
    hash::BuildHasher,
    sync::{Arc, Mutex, PoisonError},
};

use sha2::{Digest, Sha256};
use sqlx::{ColumnIndex, ConnectOptions, Connection, Decode, Pool, Type, pool::PoolConnection};
use uuid::Uuid;

pub(crate) use self::{
    sweep::clean_up,
    table::{FenceTable, Old},
};
use super::{
    database::Database,
    tables::{Found, TABLE, Tables, pool_id},
    writers::Writers,
};
use crate::{
    background::clock::Tick,
    hold::Hold,
    token::{Ensemble, FencingToken},
};

/// What a `Locks` remembers of the fence tables that it writes to.
#[derive(Debug)]
pub(crate) struct Fence {
    migrate: bool,
    known: Mutex<Known>,
    pub(crate) tables: Tables,
    /// When the table of each pool is swept next.
    pub(super) sweeps: Mutex<HashMap<usize, Tick>>,
    pub(super) writers: Writers,
    hasher: RandomState,
}

impl Default for Fence {
    fn default() -> Self {
        Self::new(true)
    }
}

/// The fence row of one path, as one transaction is to write it.
#[derive(Clone, Debug)]
pub struct Row {
    /// The name of the table.
    pub(crate) table: Arc<str>,
    pub(crate) key: String,
    /// The key of the row that new rows of this ensemble start from.
    pub(crate) floor: String,
    pub(crate) ensemble: [u8; 16],
    pub(crate) token: [u8; FencingToken::LENGTH],
    /// The grant. Several transactions of one grant may follow each other.
    pub(crate) attempt: [u8; 16],
    /// The transaction.
    pub(crate) writer: [u8; 16],
}

/// A fence row as it was found.
#[derive(Clone, Debug)]
pub struct Stored {
    pub(crate) ensemble: Vec<u8>,
    pub(crate) token: Vec<u8>,
    pub(crate) attempt: Vec<u8>,
    pub(crate) writer: Vec<u8>,
}

/// Why a row could not be made ready.
#[derive(Debug)]
pub(crate) enum NotReady {
    /// There is no table, and none is to be created, or may be.
    NoTable(Option<sqlx::Error>),
    Failed(sqlx::Error),
}

impl Fence {
    /// `migrate`: create the table where it is missing.
    pub(crate) fn new(migrate: bool) -> Self {
        Self {
            migrate,
            known: Mutex::default(),
            tables: Tables::default(),
            sweeps: Mutex::default(),
            writers: Writers::default(),
            hasher: RandomState::new(),
        }
    }

    /// Whether the table is created where it is missing.
    pub(crate) fn migrates(&self) -> bool {
        self.migrate
    }

    /// Sees to it that the row exists, once per path. It is created outside of the transaction that raises it: two
    /// transactions that create the same row inside would wait for each other.
    pub(crate) async fn prepare<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        pool: &Pool<DB>,
        row: &Row,
    ) -> Result<(), NotReady> {
        let name = self.name(pool, row);
        if self.known().contains(name) {
            return Ok(());
        }
        create::<DB>(connection, row, Within::Nothing { migrate: self.migrate }).await?;
        self.known().insert(name);
        Ok(())
    }

    /// Creates the table where it is missing, once for each pool, on a connection of its own: the pool's may all be in use. Where
    /// that fails, whoever uses the table will tell.
    pub(crate) async fn create_table<DB: Database>(&self, pool: &Pool<DB>) {
        if !self.migrate || self.tables.knows(pool) {
            return;
        }
        let Ok(mut connection) = pool.connect_options().connect().await else { return };
        let is_there = match DB::look(&mut connection, TABLE, "").await {
            Err(error) if DB::is_missing_table(&error) => {
                DB::create_table(&mut connection, TABLE).await.is_ok()
            }
            looked => looked.is_ok(),
        };
        if is_there {
            self.tables.remember(pool, Found::default());
        }
        let _ = connection.close().await;
    }

    /// The row turned out not to exist.
    pub(crate) fn forget<DB: Database>(&self, pool: &Pool<DB>, row: &Row) {
        self.known().remove(self.name(pool, row));
    }

    /// That two rows may have one name, or a name outlive its pool, does no harm: what is wrongly believed to exist
    /// is found missing when it is raised.
    fn name<DB: Database>(&self, pool: &Pool<DB>, row: &Row) -> u64 {
        self.hasher.hash_one((DB::NAME, pool_id(pool), &row.key))
    }

    fn known(&self) -> std::sync::MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What a row is created within.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Within {
    /// No transaction. `migrate`: create the table where it is missing.
    Nothing { migrate: bool },
    /// A transaction of the caller: the table would commit it on MySQL, and a statement that has failed is not tried
    /// again, since the transaction has failed with it.
    Outer,
}

/// Creates the row where it is missing, and what it stands on.
pub(crate) async fn create<DB: Database>(
    connection: &mut DB::Connection,
    row: &Row,
    within: Within,
) -> Result<(), NotReady> {
    // Table, floor and row, and one more for each that somebody else creates or deletes meanwhile.
    let mut tries = 8;
    loop {
        tries -= 1;
        let error = match attempt::<DB>(connection, row).await {
            Ok(true) => return Ok(()),
            Ok(false) => sqlx::Error::RowNotFound,
            Err(error) if DB::is_missing_table(&error) => {
                if within != (Within::Nothing { migrate: true }) {
                    return Err(NotReady::NoTable(None));
                }
                // Two that create it at once may both fail on the server's own catalogue: the next look tells.
                match DB::create_table(connection, &row.table).await {
                    Ok(()) => error,
                    Err(error) if DB::is_forbidden(&error) => return Err(NotReady::NoTable(Some(error))),
                    Err(error) => error,
                }
            }
            Err(error) if DB::is_conflict(&error) && within != Within::Outer => error,
            Err(error) => return Err(NotReady::Failed(error)),
        };
        if tries == 0 || !matches!(error, sqlx::Error::Database(_) | sqlx::Error::RowNotFound) {
            return Err(NotReady::Failed(error));
        }
    }
}

async fn attempt<DB: Database>(connection: &mut DB::Connection, row: &Row) -> sqlx::Result<bool> {
    // First, since to create one waits for a clean-up.
    if DB::look(connection, &row.table, &row.key).await?.is_some() {
        return Ok(true);
    }
    if DB::create_row(connection, row).await? || DB::look(connection, &row.table, &row.key).await?.is_some() {
        return Ok(true);
    }
    // Never created together with its first row: a clean-up that runs in between must find something to lift.
    let is_new = DB::create_floor(connection, &row.table, &row.floor, &row.ensemble).await?;
    // Else the row must be there as well, and only not to be seen, as by way of a proxy that reads from a replica. Whoever
    // is to raise it finds out.
    Ok(!is_new)
}

/// So many rows are deleted at a time: new paths wait for that.
pub(super) const BATCH: usize = 500;

/// A connection for work that may leave a transaction open, or settings, when it is cut short.
pub(super) struct Borrowed<DB: Database> {
    pub(super) connection: PoolConnection<DB>,
    pub(super) is_done: bool,
}

impl<DB: Database> Borrowed<DB> {
    pub(super) async fn of(pool: &Pool<DB>) -> sqlx::Result<Self> {
        Ok(Self { connection: pool.acquire().await?, is_done: false })
    }

    /// For work that leaves nothing open on SQLite, even when it fails.
    pub(super) async fn for_a_batch(pool: &Pool<DB>) -> sqlx::Result<Self> {
        Ok(Self { connection: pool.acquire().await?, is_done: true })
    }
}

impl<DB: Database> Drop for Borrowed<DB> {
    fn drop(&mut self) {
        // The last connection to a database in memory is its life.
        if !(self.is_done && DB::IN_PROCESS) {
            self.connection.close_on_drop();
        }
    }
}

impl Row {
    pub(crate) fn new(hold: &Hold, writer: Uuid, table: Arc<str>) -> Self {
        let token = hold.token();
        Self {
            table,
            key: key(&hold.fence_key()),
            floor: floor(token.ensemble()),
            ensemble: token.ensemble().to_bytes(),
            token: token.to_bytes(),
            attempt: hold.attempt().into_bytes(),
            writer: writer.into_bytes(),
        }
    }

    /// The row of a path, without a grant.
    pub(crate) fn named(fence_key: &str, ensemble: Ensemble, table: Arc<str>) -> Self {
        Self {
            table,
            key: key(fence_key),
            floor: floor(ensemble),
            ensemble: ensemble.to_bytes(),
            token: [0; FencingToken::LENGTH],
            attempt: [0; 16],
            writer: [0; 16],
        }
    }

    /// Whether a row that holds this lets us pass.
    pub(crate) fn may_follow(&self, stored: &Stored) -> bool {
        stored.ensemble == self.ensemble
            && (stored.token[..] < self.token[..]
                || (stored.token == self.token && stored.attempt == self.attempt))
    }
}

impl Stored {
    /// The columns `ensemble, token, attempt, writer`.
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

    /// As [`Ensemble`] shows itself.
    pub(crate) fn ensemble_name(&self) -> String {
        match Uuid::from_slice(&self.ensemble) {
            Ok(id) if id.into_bytes() == Ensemble::MEMORY.to_bytes() => Ensemble::MEMORY.to_string(),
            Ok(id) => id.to_string(),
            Err(_) => format!("{:02x?}", self.ensemble),
        }
    }
}

/// The longest key that the column of each database takes.
const LONGEST: usize = 512;

/// Paths begin with a slash, so that neither of the other forms can be mistaken for one.
pub(super) fn key(path: &str) -> String {
    if path.len() <= LONGEST {
        return path.to_owned();
    }
    let mut key = String::from("sha256:");
    for byte in Sha256::digest(path.as_bytes()) {
        // Writing to a string does not fail.
        let _ = write!(key, "{byte:02x}");
    }
    key
}

pub(crate) const FLOOR: &str = "floor:";

/// The token of a floor whose ensemble was replaced by another, and so of the rows that start from it. No grant reaches it.
pub(super) const CLOSED: [u8; FencingToken::LENGTH] = [0xff; FencingToken::LENGTH];

pub(super) fn floor(ensemble: Ensemble) -> String {
    format!("{FLOOR}{}", Uuid::from_bytes(ensemble.to_bytes()).simple())
}

/// Names in two generations, so that neither memory nor the work at the limit is without bound.
#[derive(Debug, Default)]
struct Known {
    young: HashSet<u64>,
    old: HashSet<u64>,
}

impl Known {
    const GENERATION: usize = 16 * 1024;

    fn contains(&self, name: u64) -> bool {
        self.young.contains(&name) || self.old.contains(&name)
    }

    fn insert(&mut self, name: u64) {
        if self.young.len() >= Self::GENERATION {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(name);
    }

    fn remove(&mut self, name: u64) {
        self.young.remove(&name);
        self.old.remove(&name);
    }
}
