//! Takes a `GET_LOCK` and zklock's lock, during a move to zklock. See `docs/guides/moving.md`.
//!
//! The old lock must last until COMMIT has finished, so it is taken on the connection of the transaction. It survives a
//! rollback, and `Busy`, an overrun or a dropped future would skip an unlock. The transaction therefore runs on a
//! [`ClosingPool`], and the end of its session replaces `RELEASE_LOCK`.
//!
//! The transaction must run at READ COMMITTED, because it begins before it has the locks. For a higher level, take the
//! locks in the order of `session_lock.rs`.

use sqlx::{MySqlConnection, MySqlPool};
use zklock::zk_lock;

use crate::work::deposit_on_mysql as deposit; // your work

/// A pool that closes each connection after one use. Create it once, when the service starts.
pub(crate) struct ClosingPool {
    pool: MySqlPool,
}

impl ClosingPool {
    /// Copies the settings of `pool`, so the service may open up to twice as many connections.
    pub(crate) fn beside(pool: &MySqlPool) -> Self {
        let options = pool.options().clone().after_release(|_, _| Box::pin(async { Ok(false) }));
        Self { pool: options.connect_lazy_with((*pool.connect_options()).clone()) }
    }
}

#[zk_lock(path = "/accounts/{id}", transactional, timeout = "30s")]
async fn locked(id: i64, #[tx(join)] tx: &mut MySqlConnection) -> anyhow::Result<()> {
    deposit(tx, id).await
}

/// The `timeout` of this transaction covers the waits for both locks, and the work.
#[zklock::transactional(pool = closing.pool, isolation = "read committed", timeout = "2m")]
pub(crate) async fn pay(
    closing: &ClosingPool,
    id: i64,
    #[tx] tx: &mut MySqlConnection,
) -> anyhow::Result<()> {
    take_old_lock(tx, id).await?;
    locked(id, tx).await
}

/// Waits in steps of one second. The server keeps the session of a cancelled request until `GET_LOCK` returns, so
/// longer steps could use up its `max_connections`.
async fn take_old_lock(tx: &mut MySqlConnection, id: i64) -> anyhow::Result<()> {
    for _ in 0..30 {
        let lock = sqlx::query_scalar("SELECT GET_LOCK(?, 1)").bind(format!("account:{id}"));
        let granted: Option<i64> = lock.fetch_one(&mut *tx).await?;
        if granted == Some(1) {
            return Ok(());
        }
    }
    anyhow::bail!("the old lock is busy")
}
