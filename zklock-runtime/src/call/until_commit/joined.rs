//! Gives a lock to a transaction of sqlx 0.9, through a joined call with an empty body.

use std::sync::Arc;

use sqlx_core::transaction::TransactionManager;

use crate::{
    call::{
        acquire::{LockRequest, Via},
        granted::{Call, end},
        transactional::{acquire, begin::begin},
    },
    error::{Cause, Error},
    transaction::{
        AfterConflict, BoxFuture, Database, Impossible, Once, Origin, Record, State, Tx, TxSpec, UNFINISHED,
        connection_id, failed,
        joined::recovery::may_have_ended_transaction,
        limits::{RESTORE_TIMEOUT, until_after},
        no_transaction,
    },
};

pub(super) async fn lock<DB: Database>(
    request: LockRequest,
    connection: &mut DB::Connection,
) -> Result<Call, Error> {
    if DB::TransactionManager::get_transaction_depth(connection) == 0 {
        return Err(no_transaction(request.paths.first()));
    }
    let mut call = acquire(request, Via::Join).await?;
    if let Some(admission) = &mut call.admission {
        admission.deadline.extension = Some(std::time::Duration::ZERO);
    }
    if let Err(error) = check_fence::<DB>(&mut call, connection).await {
        return Err(end(call, error).await);
    }
    call.frame.keep_lock_for(connection_id::<DB>(connection));
    Ok(call)
}

/// Advances the fence rows of an exclusive lock, and reads those of a shared one.
async fn check_fence<DB: Database>(call: &mut Call, connection: &mut DB::Connection) -> Result<(), Error> {
    let tx = join::<DB>(call, connection, None).await?;
    #[cfg(feature = "mysql")]
    if let Some(kill_switch) = tx.kill_switch()
        && let Ok(kill_switch) = (kill_switch as Arc<dyn std::any::Any + Send + Sync>).downcast()
    {
        call.frame.set_kill_switch(kill_switch);
    }
    tx.commit().await
}

/// Inserts an unfinished record for `once`. Returns the name of its table, and the record of an earlier
/// call if there is one.
pub(super) async fn claim<DB: Database>(
    call: &mut Call,
    connection: &mut DB::Connection,
    once: &Arc<Once>,
) -> Result<(Arc<str>, Option<Record>), Error> {
    let mut tx = join::<DB>(call, connection, Some(once.clone())).await?;

    let claim = tx.claim().ok_or(Impossible::NoClaim)?;
    let table = claim.table.clone();
    let earlier = match std::mem::replace(&mut claim.state, State::Over) {
        State::Repeats(record) => Some(record),
        State::Runs { .. } => {
            let mark = DB::store_result(tx.connection()?, &table, once, UNFINISHED);
            let Some(marked) = until_after(call.guard.hold(), RESTORE_TIMEOUT, mark).await else {
                tx.rollback().await;
                return Err(failed(call.guard.hold(), "the database did not answer in time"));
            };
            if let Err(error) = marked {
                let error = Error::database(once.first_path.clone(), Cause::new(error));
                return Err(if may_have_ended_transaction::<DB>(&error) {
                    tx.rollback_after(error).await.1
                } else {
                    error
                });
            }
            None
        }
        _ => {
            tx.rollback().await;
            return Err(crate::call::transactional::once::nested(once));
        }
    };

    tx.commit().await?;
    Ok((table, earlier))
}

/// Joins the transaction on `connection`. The box hides the future's lifetimes, which would keep the
/// compiler from proving that the future is `Send`.
fn join<'f, 'a: 'f, DB: Database>(
    call: &'f mut Call,
    connection: &'a mut DB::Connection,
    once: Option<Arc<Once>>,
) -> BoxFuture<'f, Result<Tx<'a, DB>, Error>> {
    let spec =
        TxSpec { isolation: None, unfenced: call.guard.hold().kind().is_shared(), requires_new: false };
    Box::pin(begin(call, spec, Origin::Outer(connection), once, AfterConflict::End))
}
