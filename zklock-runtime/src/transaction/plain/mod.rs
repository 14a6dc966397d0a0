//! The statements with which a plain lock, which has no transaction, takes part in the fence (G4).
//!
//! Before its work, the lock waits for the open transactions that have written its fence rows. After its work, it
//! advances those rows in an empty transaction, so that a later holder can notice an outdated snapshot.
//! `connection` supplies the connection for both, and `database_id` finds out whether a transaction of the
//! application is in the pool's database at all.

#![cfg_attr(
    not(any(feature = "postgres", feature = "mysql")),
    allow(dead_code, reason = "see `plain_fences`")
)]

mod connection;
#[cfg(any(feature = "postgres", feature = "mysql"))]
mod database_id;

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use sqlx::{Pool, pool::PoolConnection};
use tokio::{runtime::Handle, sync::Semaphore, task::JoinHandle, time::timeout};

use self::connection::Step;
pub(crate) use self::connection::TIME_LIMIT;
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(crate) use self::database_id::is_other_database;
pub(crate) use super::driver::row_locks::Writers;
use super::{
    driver::{Database, DialectName, statements::Statement, symptoms},
    errors::failed,
    fence::{
        row_check::{self, RowStatus},
        row_wait::RowWait,
    },
    limits::{ROW_CHECK_WAIT, while_held},
    own::begin::{Begin, Connected, NotBegun},
    pool::{
        Shortage,
        databases::Databases,
        second_connection::own_pool,
        state::{PoolState, PoolStates},
        tables::Needs,
    },
    spec::TxSpec,
    tx::Tx,
};
use crate::{
    background::thread::Background, boxed::BoxFuture, error::Error, hold::Hold, observe::log, store::Store,
};

/// How long an advance waits at a locked row after its lock has been released.
const LATE_WAIT: Duration = Duration::from_secs(30);

/// Limits the connections of such advances in this process. They are outside the application's pools.
static LATE_CONNECTIONS: Semaphore = Semaphore::const_new(8);

/// The fence table of one installed pool. Each `hold` has only the paths that take part in the fence.
pub(crate) trait PlainFence: Send + Sync {
    fn dialect(&self) -> DialectName;

    /// Waits for up to `limit` for the open transactions that have written the rows of `hold`.
    fn await_writers(&self, hold: &Arc<Hold>, limit: Duration) -> BoxFuture<'static, Result<Writers, Error>>;

    /// Does the same for a call that has given up its grant, but only if the pool has a connection to spare.
    fn watch<'f>(
        &'f self,
        states: &'f PoolStates,
        hold: &'f Arc<Hold>,
        limit: Duration,
    ) -> BoxFuture<'f, RowStatus>;

    /// Returns a value that changes when a transaction commits one of the rows of `hold`.
    fn last_writer(&self, hold: &Arc<Hold>, may_connect: bool) -> BoxFuture<'_, Option<Vec<u8>>>;

    /// Starts to delete old rows, if that is due.
    fn sweep_if_due(&self, store: &dyn Store);

    /// Commits the tokens of `hold` to its rows. The lock may have ended, because a row rejects an outdated token.
    fn advance(&self, hold: &Arc<Hold>, grace: Duration) -> BoxFuture<'static, Result<(), Error>>;
}

/// Returns the fence tables at which a plain lock can wait. SQLite has one write lock for all paths, so a lock would
/// wait there for every transaction. The calls in a `TestTransaction` write no fence rows.
#[cfg_attr(
    not(any(feature = "postgres", feature = "mysql")),
    expect(unused_variables, reason = "a plain lock cannot wait on SQLite")
)]
pub(crate) fn plain_fences(
    databases: &Databases,
    background: &Arc<Background>,
    is_blocking: bool,
) -> Vec<Box<dyn PlainFence>> {
    let fences: [Option<Box<dyn PlainFence>>; _] = [
        #[cfg(feature = "postgres")]
        OnPool::<sqlx::Postgres>::installed(databases, background, is_blocking),
        #[cfg(feature = "mysql")]
        OnPool::<sqlx::MySql>::installed(databases, background, is_blocking),
    ];
    fences.into_iter().flatten().collect()
}

struct OnPool<DB: Database> {
    pool: Pool<DB>,
    state: Arc<PoolState>,
    /// The runtime of the call that has asked for the lock, if that call has one.
    runtime: Option<Handle>,
    /// Whether that call blocks its thread.
    is_blocking: bool,
    background: Arc<Background>,
}

#[cfg(any(feature = "postgres", feature = "mysql"))]
impl<DB: Database> OnPool<DB> {
    fn installed(
        databases: &Databases,
        background: &Arc<Background>,
        is_blocking: bool,
    ) -> Option<Box<dyn PlainFence>> {
        let pool = databases.pool::<DB>().filter(|pool| databases.test_transaction(pool).is_none())?;
        let state = databases.pool_states().of(&pool);
        Some(Box::new(Self {
            pool,
            state,
            runtime: Handle::try_current().ok(),
            is_blocking,
            background: background.clone(),
        }))
    }
}

impl<DB: Database> PlainFence for OnPool<DB> {
    fn dialect(&self) -> DialectName {
        DB::DIALECT_NAME
    }

    fn await_writers(&self, hold: &Arc<Hold>, limit: Duration) -> BoxFuture<'static, Result<Writers, Error>> {
        let state = self.state.clone();
        let step: Arc<Step<DB, _>> = Arc::new(move |_, mut connection, hold| {
            let state = state.clone();
            Box::pin(async move {
                let writers =
                    while_held(&hold, await_writers::<DB>(&mut connection, &state, &hold, limit)).await;
                let writers = writers.and_then(|writers| writers.map_err(|error| failed(&hold, error)));
                writers.inspect_err(|_| connection.close_on_drop())
            })
        });
        self.on_connection(hold, step)
    }

    fn watch<'f>(
        &'f self,
        states: &'f PoolStates,
        hold: &'f Arc<Hold>,
        limit: Duration,
    ) -> BoxFuture<'f, RowStatus> {
        Box::pin(row_check::wait_until_free(&self.pool, states, hold, limit))
    }

    fn last_writer(&self, hold: &Arc<Hold>, may_connect: bool) -> BoxFuture<'_, Option<Vec<u8>>> {
        Box::pin(row_check::last_writer_beside(&self.pool, row_check::rows(hold, &self.state), may_connect))
    }

    fn sweep_if_due(&self, store: &dyn Store) {
        if let Some(runtime) = &self.runtime {
            let _entered = runtime.enter();
            // The sweep is a task of its own, and keeps running when its handle is dropped.
            drop(self.state.sweep_if_due(&self.pool, store));
        }
    }

    fn advance(&self, hold: &Arc<Hold>, grace: Duration) -> BoxFuture<'static, Result<(), Error>> {
        let state = self.state.clone();
        let background = self.background.clone();
        let begin = move |pool, hold, row_wait| Begin {
            pool,
            hold,
            spec: TxSpec { isolation: None, unfenced: false, requires_new: false },
            background: background.clone(),
            state: state.clone(),
            grace,
            once: None,
            row_wait,
        };

        let step: Arc<Step<DB, _>> = Arc::new(move |pool, connection, hold| {
            let begin = begin.clone();
            Box::pin(async move {
                let brief = Some(RowWait { limit: ROW_CHECK_WAIT, was_locked: false });
                if !commit_empty_transaction(begin(pool.clone(), hold.clone(), brief), connection).await? {
                    let late = |part: &Arc<Hold>| begin(own_pool(&pool), part.stand_in(LATE_WAIT), None);
                    let waiters: Vec<_> = hold.parts().iter().map(late).map(advance_late).collect();
                    // The lock stays taken until the waiters have had time to queue at the rows.
                    _ = timeout(ROW_CHECK_WAIT, join_all(waiters)).await;
                }
                Ok(())
            })
        });
        self.on_connection(hold, step)
    }
}

/// Waits as a reader does, which changes no data, needs no fence table, and does not block other such waiters.
async fn await_writers<DB: Database>(
    connection: &mut DB::Connection,
    state: &PoolState,
    hold: &Arc<Hold>,
    limit: Duration,
) -> sqlx::Result<Writers> {
    let table = state.tables.locate::<DB>(connection, Needs { fence: true, once: false }).await?.fence;
    let may_be_uncommitted = DB::TRANSACTIONAL_DDL && state.common.migrates && !state.tables.has_fence();
    if may_be_uncommitted && is_being_created::<DB>(connection, &table, limit).await? {
        return Ok(Writers::Open);
    }

    let rows = row_check::rows(hold, state);
    if rows.iter().all(|row| state.knows_row(row)) {
        match DB::exist_without_writers(connection, &rows).await {
            Ok(true) => return Ok(Writers::Ended),
            Ok(false) => {}
            // The full check deals with a dropped table or a revoked privilege, and adds no error to the server's log.
            Err(sqlx::Error::Database(_)) => rows.iter().for_each(|row| state.forget_row(row)),
            Err(error) => return Err(error),
        }
    }

    row_check::check::<DB>(connection, &rows, true, limit).await
}

/// Returns whether a PostgreSQL transaction that has created `table` is still open after `limit`.
///
/// The first joined call creates the fence table in the application's transaction, where other connections see
/// neither the table nor its rows. Only a second `CREATE TABLE` waits for that transaction.
async fn is_being_created<DB: Database>(
    connection: &mut DB::Connection,
    table: &str,
    limit: Duration,
) -> sqlx::Result<bool> {
    let probe = format!(
        "DO $zklock$ BEGIN SET LOCAL lock_timeout = {}; CREATE TABLE {table} (); RAISE no_data_found; \
         EXCEPTION WHEN no_data_found OR unique_violation OR syntax_error_or_access_rule_violation \
         OR read_only_sql_transaction OR invalid_schema_name THEN NULL; END $zklock$",
        limit.as_millis().max(1)
    );
    match DB::run_statement(connection, Statement::Write(probe)).await {
        Err(error) if symptoms::is_wait_over(&error) => Ok(true),
        probed => probed.map(|_| false),
    }
}

/// Returns `false` if another transaction has kept one of the rows locked.
async fn commit_empty_transaction<DB: Database>(
    begin: Begin<DB>,
    connection: PoolConnection<DB>,
) -> Result<bool, Error> {
    let state = begin.state.clone();
    let rows = row_check::rows(&begin.hold, &state);

    match begin.on(Connected::Idle(connection), Tx::own).await {
        Ok(tx) => {
            tx.commit().await?;
            for row in &rows {
                state.remember_row(row);
            }
            Ok(true)
        }
        Err(NotBegun::Blocked | NotBegun::KeyInUse) => Ok(false),
        Err(NotBegun::Failed(error)) => Err(error),
    }
}

/// Starts an advance that waits at one locked row, and that neither the release nor `shutdown` waits for. It closes
/// the pool of `begin`.
///
/// The row usually belongs to a transaction that has re-entered the lock and outlasts it. Keeping the lock would block
/// a caller that releases its guard first. That transaction may roll back, so the advance must be next at the row.
fn advance_late<DB: Database>(begin: Begin<DB>) -> JoinHandle<()> {
    begin.background.handle().clone().spawn(Box::pin(async move {
        let pool = begin.pool.clone();
        let hold = begin.hold.clone();
        let advance = async {
            let _permit = while_held(&hold, LATE_CONNECTIONS.acquire()).await?;
            commit_empty_transaction(begin, Shortage::default().connection(&pool, &hold, None).await?).await
        };

        if let Err(error) = advance.await {
            log!(warn: function = hold.function(), path = %hold.path(), %error, "a plain lock could not advance its \
                fence row, which another transaction had locked. If that transaction rolls back, one above READ \
                COMMITTED that then takes this lock may miss the writes of the plain lock");
        }
        pool.close().await;
    }))
}
