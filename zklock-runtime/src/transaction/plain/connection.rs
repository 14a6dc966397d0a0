//! Supplies the connection for the statements of a plain lock.
//!
//! The application's pool is the first choice, but a plain lock cannot rely on it. The lock's own waiters or its
//! caller may occupy all connections. Those connections also need the runtime that has opened them, which may be
//! blocked by a synchronous call, or may be ending. zklock's background thread then opens a connection of its own.
//!
//! A blocking call uses a spare pool on that thread instead of the application's pool, because it cannot tell whether the
//! pool's runtime is running. Even the pool's ping succeeds without that runtime if the reply arrives before the first read.
//! The step would then stall, and the lock would be released without its advance. `tests/blocking/fence_rows.rs` shows that.

use std::{sync::Arc, time::Duration};

use sqlx::{Pool, pool::PoolConnection};
use tokio::{runtime::Handle, sync::oneshot, time::timeout};

use super::OnPool;
use crate::{
    boxed::{BoxFuture, boxed},
    error::Error,
    hold::Hold,
    transaction::{
        driver::Database,
        errors::failed,
        pool::{self, Shortage, second_connection},
    },
};

/// The time after which a step on the fence rows is abandoned.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(6);

/// The `timeout` of a step's hold. The rest of [`TIME_LIMIT`] lets the step find the cause of its failure.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How long a step waits for a connection of the application's pool, or of the spare pool.
const POOL_WAIT: Duration = Duration::from_millis(250);

/// A step on the fence rows, which gets a connection, the pool of that connection, and a stand-in for the lock.
pub(super) type Step<DB, T> =
    dyn Fn(Pool<DB>, PoolConnection<DB>, Arc<Hold>) -> BoxFuture<'static, Result<T, Error>> + Send + Sync;

impl<DB: Database> OnPool<DB> {
    /// Starts `step`, which runs to its end even if the returned future is dropped. If the step fails on a pool,
    /// it runs once more on a new connection.
    pub(super) fn on_connection<T: Send + 'static>(
        &self,
        hold: &Arc<Hold>,
        step: Arc<Step<DB, T>>,
    ) -> BoxFuture<'static, Result<T, Error>> {
        let pool = self.pool.clone();
        let runtime = self.runtime.clone();
        let is_blocking = self.is_blocking;
        let hold = hold.stand_in(TIMEOUT);

        let task = self.background.handle().spawn(boxed(async move {
            let attempts = async {
                let on_spare = |spare| on_pool(Handle::current(), spare, hold.clone(), step.clone());
                let pooled = match runtime {
                    _ if is_blocking => second_connection::on_spare_pool(&pool, on_spare).await.flatten(),
                    Some(runtime) => on_pool(runtime, pool.clone(), hold.clone(), step.clone()).await,
                    None => None,
                };
                if let Some(result) = pooled
                    && (result.is_ok() || hold.status().is_err())
                {
                    return result;
                }

                let on_own_pool = |own: Pool<DB>| async {
                    let connection = Shortage::default().connection(&own, &hold, None).await?;
                    step(own, connection, hold.clone()).await
                };
                second_connection::on_own_pool(&pool, on_own_pool).await
            };

            match timeout(TIME_LIMIT, attempts).await {
                // `Overrun` concerns only the stand-in. The caller would conclude that its body has run.
                Ok(Err(Error::Overrun { .. })) | Err(_) => {
                    // If the caller's runtime has stalled in the step's transaction, the rows would stay locked.
                    if let Some(transaction) = hold.transaction() {
                        tokio::spawn(transaction.stop());
                    }
                    Err(failed(&hold, format!("`zklock_fence` could not be reached within {TIMEOUT:?}")))
                }
                Ok(result) => result,
            }
        }));
        Box::pin(async { task.await.unwrap_or_else(|_| Err(Error::closed())) })
    }
}

/// Runs `step` in `runtime`. Returns `None` if `pool` supplies no connection in time, or if the runtime ends.
async fn on_pool<DB: Database, T: Send + 'static>(
    runtime: Handle,
    pool: Pool<DB>,
    hold: Arc<Hold>,
    step: Arc<Step<DB, T>>,
) -> Option<Result<T, Error>> {
    let (mut report_connection, has_connection) = oneshot::channel();
    let task = runtime.spawn(boxed(async move {
        let connection = tokio::select! {
            biased;
            () = report_connection.closed() => return None,
            connection = pool::acquire(&pool) => connection.ok()?,
        };
        report_connection.send(()).ok()?;
        Some(step(pool, connection, hold).await)
    }));

    timeout(POOL_WAIT, has_connection).await.ok()?.ok()?;
    task.await.ok()?
}
