//! Confirms that the synchronous replicas have a commit whose reply was lost (G12).
//!
//! A COMMIT that is terminated while it waits for a replica stays visible on the primary, but a failover would lose
//! it. A call can find such a commit by a lookup, or through its `once` record in a later attempt of `retry`.

use std::{sync::Arc, time::Duration};

use sqlx::Pool;
use tokio::{runtime::Handle, time::timeout};

use super::running::Running;
use crate::{
    boxed::boxed,
    transaction::{
        driver::{Database, Options},
        once_key::Once,
        pool,
    },
};

/// The result of a proof. The error is the explanation for the caller.
pub(crate) type Proof = Result<(), &'static str>;

const NOT_CONFIRMED: &str = "the primary has the commit, but no synchronous replica has confirmed it";
const NOT_ASKED: &str = "the primary has the commit, but zklock could not ask the synchronous replicas to confirm \
                         it, because it got no connection in time or a statement failed";

/// Succeeds if the synchronous replicas, if there are any, have a commit that `lost_commit` has found.
pub(super) async fn confirm_commit<DB: Database>(running: &Arc<Running<DB>>) -> Proof {
    let background = running.background().handle();
    let running = running.clone();
    let task = background.spawn(boxed(async move {
        let row = running.row.as_ref().ok_or(NOT_ASKED)?;
        let options = running.options();
        let limit = step_limit(&running);

        match timeout(limit, DB::begin_proof(&options, &running.identity, row)).await {
            Ok(Ok(Some(connection))) => commit::<DB>(connection, &options, limit).await,
            Ok(Ok(None)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(NOT_ASKED),
        }
    }));

    task.await.unwrap_or(Err(NOT_ASKED))
}

async fn commit<DB: Database>(connection: DB::Connection, options: &Options<DB>, limit: Duration) -> Proof {
    if DB::commit_proof(connection, options, limit).await { Ok(()) } else { Err(NOT_CONFIRMED) }
}

/// Returns the time limit for each step of a proof.
fn step_limit<DB: Database>(running: &Running<DB>) -> Duration {
    running.patience().with_login(Duration::from_secs(2))
}

/// Records that the COMMIT of `running` got no reply, so that later attempts of the call must confirm its record.
pub(super) fn require_proof<DB: Database>(running: &Running<DB>, once: &Once) {
    if DB::facts(&running.identity).may_wait_for_replicas {
        once.proof_limit.get_or_init(|| step_limit(running));
    }
}

/// Returns whether the record of `once`, which `connection` has just read, needs [`confirm_record`].
pub(crate) async fn needs_proof<DB: Database>(connection: &mut DB::Connection, once: &Once) -> bool {
    let Some(&limit) = once.proof_limit.get() else { return false };
    !matches!(timeout(limit, DB::has_replicas(connection)).await, Ok(Ok(false)))
}

/// Succeeds if the call may return the result that its record in `table` stores.
pub(crate) async fn confirm_record<DB: Database>(pool: Pool<DB>, table: Arc<str>, once: Arc<Once>) -> Proof {
    let Some(&limit) = once.proof_limit.get() else { return Ok(()) };
    let runtime = Handle::try_current().map_err(|_| NOT_ASKED)?;

    // The task ends the server's wait even if the caller is dropped.
    let task = runtime.spawn(boxed(async move {
        // Only the pool's connections are certain to have the role and the schema of the record. A busy pool must
        // not change the outcome, so only its own `acquire_timeout` limits this wait.
        let mut connection = pool::acquire(&pool).await.map_err(|_| NOT_ASKED)?.detach();

        match timeout(limit, DB::begin_proof_of_record(&mut connection, &table, &once)).await {
            Ok(Ok(())) => commit::<DB>(connection, &pool.connect_options(), limit).await,
            Ok(Err(_)) | Err(_) => Err(NOT_ASKED),
        }
    }));

    task.await.unwrap_or(Err(NOT_ASKED))
}
