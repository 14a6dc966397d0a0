//! Confirms that the synchronous replicas have a commit whose reply was lost (G12).
//!
//! A COMMIT that is terminated while it waits for a replica stays visible on the primary, but a failover would lose
//! it. A call can find such a commit by a lookup, or through its `once` record in a later attempt of `retry`.

use std::{sync::Arc, time::Duration};

use sqlx::Pool;
use tokio::{runtime::Handle, time::timeout};

use super::abort::Running;
use crate::{
    boxed::boxed,
    transaction::{driver::Database, once_key::Once, pool},
};

pub(crate) const NOT_CONFIRMED: &str =
    "the primary has the commit, but no synchronous replica has confirmed it";

/// Returns whether the synchronous replicas, if there are any, have a commit that `lost_commit` has found.
pub(super) async fn is_replicated<DB: Database>(running: &Arc<Running<DB>>) -> bool {
    let background = running.background().handle();
    let running = running.clone();
    let task = background.spawn(boxed(async move {
        let Some(row) = &running.row else { return false };
        let options = running.options();
        let limit = step_limit(&running);

        match timeout(limit, DB::begin_proof(&options, &running.identity, row)).await {
            Ok(Ok(Some(connection))) => DB::commit_proof(connection, &options, limit).await,
            Ok(Ok(None)) => true,
            Ok(Err(_)) | Err(_) => false,
        }
    }));

    task.await.unwrap_or(false)
}

/// Returns the time limit for each step of a proof.
fn step_limit<DB: Database>(running: &Running<DB>) -> Duration {
    running.patience().with_login(Duration::from_secs(2))
}

/// Records that the COMMIT of `running` got no reply, so that later attempts of the call must confirm its record.
pub(super) fn require_proof<DB: Database>(running: &Running<DB>, once: &Once) {
    if DB::may_wait_for_replicas(&running.identity) {
        once.proof_limit.get_or_init(|| step_limit(running));
    }
}

/// Returns whether the record of `once`, which `connection` has just read, needs [`confirm_record`].
pub(crate) async fn needs_proof<DB: Database>(connection: &mut DB::Connection, once: &Once) -> bool {
    let Some(&limit) = once.proof_limit.get() else { return false };
    !matches!(timeout(limit, DB::has_replicas(connection)).await, Ok(Ok(false)))
}

/// Returns whether the call may return the result that its record in `table` stores.
pub(crate) async fn confirm_record<DB: Database>(pool: Pool<DB>, table: Arc<str>, once: Arc<Once>) -> bool {
    let Some(&limit) = once.proof_limit.get() else { return true };
    let Ok(runtime) = Handle::try_current() else { return false };

    // The task ends the server's wait even if the caller is dropped.
    let task = runtime.spawn(boxed(async move {
        // Only the pool's connections are certain to have the role and the schema of the record.
        let Ok(Ok(pooled)) = timeout(limit, pool::acquire(&pool)).await else { return false };
        let mut connection = pooled.detach();

        match timeout(limit, DB::begin_proof_of_record(&mut connection, &table, &once)).await {
            Ok(Ok(())) => DB::commit_proof(connection, &pool.connect_options(), limit).await,
            Ok(Err(_)) | Err(_) => false,
        }
    }));

    task.await.unwrap_or(false)
}
