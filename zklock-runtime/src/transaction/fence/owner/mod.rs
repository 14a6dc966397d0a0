//! Decides which lock stores may write to a fence table (G2).
//!
//! An *owner* is a lock store together with its ZooKeeper chroot. Two owners do not exclude each other, and the row of a
//! path does not always reveal the second one, because the chroot is part of the row's key. The first store that writes
//! to a table therefore becomes its owner, and every newcomer is refused until an operator lets it adopt the table or
//! adds it. A table without an owner goes to the store of its existing rows. `memory:` does not become an owner, and
//! loses its rows to the first other store. `marker` has these rules, and `list` has the rows that store the owners.
//! `open_list` finds the chroots that own a table of release 0.2.
//!
//! A process checks the owners before its first write to a table, and remembers the result. It checks them
//! again before a floor row is created, which covers an emptied table and a connection that has changed its database.
//! On ZooKeeper, zklock's own transactions also check them every 10 seconds, for the reason that `pool::owners` gives.

mod list;
mod marker;
mod open_list;

use std::{
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

use sqlx::{Connection, Pool};

pub(crate) use self::{
    list::{chroot_digest, chroot_name},
    marker::{Claimant, Permission},
};
use super::CreateIn;
use crate::{
    boxed::{boxed, outlined},
    error::{Error, ErrorFacts},
    path::LockPath,
    token::Ensemble,
    transaction::{
        driver::{
            Database, DialectName,
            statements::{OnSqlx, Statement},
            symptoms,
        },
        fence_row::Row,
        pool::{
            create_table::NotReady,
            owners::OWN_TABLE,
            second_connection::{self, IfPoolIsFull},
            state::PoolState,
        },
    },
};

/// How often a refused store checks whether the table has been adopted for it.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The error for a store that does not own the fence table. It travels inside a [`sqlx::Error`], until
/// [`ForeignTable::to_error`] can add the lock's path.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ForeignTable {
    /// This equals `ours` if only the chroot differs.
    pub(crate) theirs: Option<Ensemble>,
    pub(crate) ours: Ensemble,
}

impl PoolState {
    /// Fails unless the store of `row` may write to the pool's own fence table, which this creates if necessary.
    /// No transaction may be open on `connection`.
    pub(crate) async fn claim_table<DB: Database>(
        self: &Arc<Self>,
        connection: &mut DB::Connection,
        pool: &Pool<DB>,
        row: &Row,
    ) -> Result<(), NotReady> {
        if self.owners.has_accepted_recently(row.ensemble) {
            return Ok(());
        }

        outlined(async {
            let row = self.with_server_table(row);
            let claimant = Claimant::of(&row);
            let floor = Row { key: row.floor.clone(), ..row };

            let mut verdict = claim::<DB>(connection, &claimant).await;
            if verdict.as_ref().is_err_and(symptoms::is_missing_table) {
                super::create::<DB>(connection, self, &floor, CreateIn::NoTransaction).await?;
                verdict = claim::<DB>(connection, &claimant).await;
            }

            let verdict = verdict.map_err(NotReady::Failed)?;
            self.record_verdict(OWN_TABLE, &claimant, verdict, Some(pool))
                .map_err(|foreign| NotReady::Failed(foreign.into()))
        })
        .await
    }

    /// Remembers the `verdict` for the table `location`, and fails if it is a refusal. The `Locks` is then not
    /// ready, and so may get no further call that could notice an adoption. A task checks for that on `pool`.
    pub(crate) fn record_verdict<DB: Database>(
        self: &Arc<Self>,
        location: &str,
        claimant: &Claimant,
        verdict: Permission,
        pool: Option<&Pool<DB>>,
    ) -> Result<(), ForeignTable> {
        match verdict {
            Permission::Accepted => {
                self.owners.accept(location, claimant.ensemble, claimant.chroot.is_some());
            }
            Permission::Uncommitted => self.owners.forget(location),
            Permission::Refused(theirs) => {
                if self.owners.refuse(location)
                    && let Some(pool) = pool
                    && let Ok(runtime) = tokio::runtime::Handle::try_current()
                {
                    let claimant = Claimant { may_write: false, ..claimant.clone() };
                    let state = Arc::downgrade(self);
                    runtime.spawn(boxed(wait_for_adoption(state, pool.clone(), location.into(), claimant)));
                }
                return Err(ForeignTable { theirs, ours: claimant.ensemble });
            }
        }
        Ok(())
    }
}

/// Runs until `claimant` is no longer refused, or the pool or the `Locks` is gone.
async fn wait_for_adoption<DB: Database>(
    state: Weak<PoolState>,
    pool: Pool<DB>,
    location: String,
    claimant: Claimant,
) {
    while !pool.is_closed() && state.upgrade().is_some_and(|state| state.owners.has_refused(&location)) {
        tokio::time::sleep(RECHECK_INTERVAL).await;

        let verdict = second_connection::run(&pool, IfPoolIsFull::GiveUp, None, |connection| {
            let claimant = claimant.clone();
            Box::pin(async move { claim::<DB>(connection, &claimant).await })
        });
        if verdict.await == Some(Permission::Accepted)
            && let Some(state) = state.upgrade()
        {
            state.owners.forget(&location);
        }
    }
}

/// Claims the table for the store of `row`, whose floor row is missing.
pub(crate) async fn claim_for_floor<DB: Database>(
    connection: &mut DB::Connection,
    row: &Row,
) -> sqlx::Result<()> {
    let claimant = Claimant::of(row);
    match outlined(claim::<DB>(connection, &claimant)).await? {
        Permission::Refused(theirs) => Err(ForeignTable { theirs, ours: claimant.ensemble }.into()),
        Permission::Accepted | Permission::Uncommitted => Ok(()),
    }
}

/// Claims the table for a call that has joined the transaction on `connection`.
///
/// A new marker is committed on a second connection, if `pool` leads to the same table. Inside the transaction,
/// the statements would lock gaps on MySQL, and could conflict with other paths on PostgreSQL.
pub(crate) async fn claim_for_joined<DB: Database>(
    connection: &mut DB::Connection,
    pool: Option<&Pool<DB>>,
    claimant: &Claimant,
    remaining: Option<Duration>,
) -> sqlx::Result<Permission> {
    if DB::DIALECT_NAME == DialectName::Postgres
        && let Some(verdict) = claimant.peek(&mut OnSqlx::<DB>(connection)).await?
    {
        return Ok(verdict);
    }

    if DB::ONE_WRITER {
        // SQLite does not wait for the write lock if the transaction has already read.
        let take_write_lock = format!("UPDATE {} SET path = path WHERE FALSE", claimant.table);
        DB::run_statement(connection, Statement::Write(take_write_lock)).await?;
    }

    if let Some(pool) = pool
        && !DB::ONE_WRITER
    {
        let location = DB::location(connection, &claimant.table).await?;
        let job = Arc::new((location, claimant.clone()));
        let verdict = second_connection::run(pool, IfPoolIsFull::Connect, remaining, |second| {
            let job = job.clone();
            Box::pin(async move {
                let (location, claimant) = &*job;
                if DB::location(second, &claimant.table).await? != *location {
                    return Ok(None);
                }
                claim::<DB>(second, claimant).await.map(Some)
            })
        });
        if let Some(verdict) = verdict.await.flatten() {
            return Ok(verdict);
        }
    }

    claim::<DB>(connection, claimant).await
}

/// Runs [`Claimant::claim`] on a connection of sqlx, which may be in a transaction.
async fn claim<DB: Database>(
    connection: &mut DB::Connection,
    claimant: &Claimant,
) -> sqlx::Result<Permission> {
    if connection.is_in_transaction() {
        // At SERIALIZABLE, MySQL would keep the row of `zklock_server` locked until the transaction ends.
        let claimant = Claimant { server_table: None, ..claimant.clone() };
        // On MySQL, two transactions that have both missed their entry in the list would deadlock at its insert.
        let connection = &mut OnSqlx::<DB>(connection);
        return if DB::LOCKS_GAPS {
            claimant.claim_unlisted(connection).await
        } else {
            claimant.claim(connection).await
        };
    }

    let mut claimant = claimant.clone();
    let mut repeats = 0..8;
    loop {
        match claimant.claim(&mut OnSqlx::<DB>(connection)).await {
            Err(error) if symptoms::is_conflict(&error) && repeats.next().is_some() => {}
            Err(error) if symptoms::is_forbidden(&error) && claimant.server_table.is_some() => {
                claimant.server_table = None;
            }
            // A role may be allowed to advance existing rows, but not to insert one.
            Err(error) if symptoms::is_forbidden(&error) && claimant.may_write => claimant.may_write = false,
            verdict => return verdict.map(Permission::committed),
        }
    }
}

impl ForeignTable {
    /// Returns the refusal that `error` carries, if any.
    pub(crate) fn inside(error: &sqlx::Error) -> Option<Self> {
        let sqlx::Error::Configuration(source) = error else { return None };
        source.downcast_ref().copied()
    }

    pub(crate) fn to_error(self, path: &LockPath) -> Error {
        let adopter = || "(the ensemble that adopted all fence rows)".to_owned();
        Error::ForeignFence {
            path: path.clone(),
            theirs: self.theirs.map_or_else(adopter, |theirs| theirs.to_string()),
            ours: self.ours.to_string(),
            outcome: ErrorFacts::PLAIN,
        }
    }
}

impl From<ForeignTable> for sqlx::Error {
    fn from(foreign: ForeignTable) -> Self {
        Self::Configuration(Box::new(foreign))
    }
}

impl fmt::Display for ForeignTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`zklock_fence` belongs to another lock store than {}", self.ours)
    }
}

impl std::error::Error for ForeignTable {}
