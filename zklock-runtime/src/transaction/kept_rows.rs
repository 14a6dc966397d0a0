//! Advances the fence rows of the plain locks that a transaction keeps (G2).
//!
//! The holder of such a lock has not given zklock the transaction's connection, so each row is advanced twice. At the
//! grant, a second connection waits for an older holder's open transaction, and makes the row reject that holder. Just
//! before COMMIT, the transaction itself finds out whether a newer holder has done the same.

use std::{sync::Arc, time::Duration};

use sqlx::{Pool, Transaction};
use uuid::Uuid;

use super::{
    driver::Database,
    errors::{failed, not_committed},
    fence::row_wait::{RowWait, TimeLeft},
    fence_row::Row,
    joined::{JoinStart, OuterOwner},
    limits::{ROW_CHECK_WAIT, while_held},
    own::{begin::not_ready, running::Running},
    pool::{
        second_connection::{self, IfPoolIsFull},
        state::{PoolState, PoolStates},
        tables::Needs,
        test_transaction::OuterConnection,
    },
    spec::TxSpec,
};
use crate::{error::Error, hold::Hold, store::Store};

/// The reason why [`advance_at_grant`] has failed.
pub(crate) enum KeptRowError {
    Failed(Error),
    /// No second connection has replied in time, as behind a full pooler.
    NoConnection,
}

/// Advances the rows of `parts` on a second connection to the database of the transaction `outer`, which has the
/// `remaining` time.
pub(crate) async fn advance_at_grant<DB: Database>(
    outer: &Arc<Running<DB>>,
    states: &PoolStates,
    store: &dyn Store,
    parts: &[Arc<Hold>],
    remaining: Option<Duration>,
) -> Result<(), KeptRowError> {
    let rows = KeptRows { outer: outer.clone(), state: states.of(outer.pool()), list: Hold::several(parts) };
    let rows = Arc::new(rows);
    let time_left = TimeLeft::now(&rows.list);

    // The second connection gets a quarter of this time, which leaves half of the transaction's time for its rollback.
    let remaining = remaining.map(|left| left.saturating_mul(2));
    let advance = second_connection::run(outer.pool(), IfPoolIsFull::Connect, remaining, |connection| {
        let rows = rows.clone();
        Box::pin(async move {
            let advanced = rows.advance_and_commit(connection).await;
            if advanced.is_err() {
                // This fails on a connection that has died in the pool, and the next connection then takes over.
                DB::roll_back(connection).await?;
            }
            Ok(advanced)
        })
    });
    let advanced = while_held(&rows.list, advance).await.map_err(KeptRowError::Failed)?;
    advanced.ok_or(KeptRowError::NoConnection)?.map_err(KeptRowError::Failed)?;

    // The sweep is a task of its own, and keeps running when its handle is dropped.
    drop(rows.state.sweep_if_due(outer.pool(), store));
    time_left.restore(&rows.list).map_err(KeptRowError::Failed)
}

/// Advances the rows of `parts` in the transaction `outer`, and fails if that transaction must not commit.
pub(crate) async fn advance_before_commit<DB: Database>(
    outer: &Arc<Running<DB>>,
    states: &PoolStates,
    connection: &mut DB::Connection,
    mut parts: Vec<Arc<Hold>>,
) -> Result<(), Error> {
    let store_of = |part: &Hold| part.token().ensemble().to_bytes();
    parts.sort_by(|one, other| (store_of(one), one.path()).cmp(&(store_of(other), other.path())));

    for parts in parts.chunk_by(|one, next| store_of(one) == store_of(next)) {
        let rows =
            KeptRows { outer: outer.clone(), state: states.of(outer.pool()), list: Hold::several(parts) };
        rows.advance(connection).await.map_err(|error| after_the_body(&rows.list, error))?;
    }
    Ok(())
}

/// The fence rows of the locks in `list`, which the transaction `outer` keeps.
struct KeptRows<DB: Database> {
    outer: Arc<Running<DB>>,
    state: Arc<PoolState>,
    list: Arc<Hold>,
}

impl<DB: Database> KeptRows<DB> {
    async fn advance_and_commit(&self, connection: &mut DB::Connection) -> Result<(), Error> {
        self.create(connection, self.outer.pool()).await?;

        let mut tx =
            Transaction::<DB>::begin(connection, None).await.map_err(|error| failed(&self.list, error))?;
        self.advance(&mut tx).await?;
        tx.commit().await.map_err(|error| failed(&self.list, error))
    }

    /// Creates the missing rows outside a transaction, as a call does before it begins its own.
    async fn create(&self, connection: &mut DB::Connection, pool: &Pool<DB>) -> Result<(), Error> {
        let Self { state, list, .. } = self;
        let names = state.tables.locate::<DB>(connection, Needs { fence: true, once: false }).await;
        let table = names.map_err(|error| failed(list, error))?.fence;
        let rows: Vec<_> =
            list.parts().iter().map(|part| Row::new(part, Uuid::nil(), table.clone())).collect();

        let searched = state.search_for_lock_tables::<DB>(connection, rows[0].ensemble).await;
        searched.map_err(|error| failed(list, error))?;
        let not_ready = |error| not_ready::<DB>(list, error);
        state.claim_table(connection, pool, &rows[0]).await.map_err(not_ready)?;
        state.prepare_rows::<DB>(connection, rows.iter().collect()).await.map_err(not_ready)
    }

    /// Takes the steps of a fenced joined call with an empty body.
    async fn advance(&self, connection: &mut DB::Connection) -> Result<(), Error> {
        let connection = OuterConnection::Given(connection);
        let owner = OuterOwner::Ours(self.outer.clone());
        let mut start =
            JoinStart::new(connection, &self.list, FENCED, self.state.clone(), owner, None).await?;

        match start.are_rows_free(RowWait { limit: ROW_CHECK_WAIT, was_locked: false }).await {
            Ok(true) => start.finish().await?.commit().await,
            Ok(false) => Err(start.give_up(failed(&self.list, OTHER_WRITER)).await),
            Err(error) => Err(start.give_up(error).await),
        }
    }
}

const FENCED: TxSpec = TxSpec { isolation: None, unfenced: false, requires_new: false };

const OTHER_WRITER: &str = "the transaction of another holder of this inner lock is still open, so the body could \
    miss its writes. Run the outer transaction again";

/// Replaces the errors that would tell the caller that the body has not run.
fn after_the_body(hold: &Hold, error: Error) -> Error {
    let follows_end = error.follows_end();
    match error {
        Error::Database { path, source, outcome } if follows_end => {
            Error::TransactionEnded { path, source, outcome }
        }
        Error::Database { path, source, outcome } => {
            Error::NotCommitted { path, rolled_back: true, source, outcome }
        }
        error @ Error::Fenced { .. } => not_committed(hold, error),
        error => error,
    }
}
