//! Takes a Redis key and zklock's lock, during a move to zklock. See `docs/guides/moving.md`.
//!
//! The key must not expire during the call, so give it well over `wait` plus twice the `timeout`. A dropped call
//! leaves the key to expire. If the key also rejects duplicates, add `once`, because after step 2 a second click waits
//! for the lock and pays again.

use redis::aio::MultiplexedConnection;
use sqlx::PgConnection;
use zklock::zk_lock;

use crate::work::deposit; // your work

#[zk_lock(path = "/accounts/{id}", wait = "15s", timeout = "15s", transactional)]
async fn locked(id: i64, #[tx] tx: &mut PgConnection) -> anyhow::Result<()> {
    deposit(tx, id).await
}

pub(crate) async fn pay(redis: &mut MultiplexedConnection, id: i64) -> anyhow::Result<()> {
    let key = format!("account:{id}");
    let owner = uuid::Uuid::new_v4().to_string();
    let is_granted: bool = redis::cmd("SET").arg((&key, &owner, "NX", "EX", 90)).query_async(redis).await?;
    anyhow::ensure!(is_granted, "the old lock is busy");

    let result = locked(id).await;
    if result.as_ref().is_err_and(|error| zklock::may_have_committed(&**error)) {
        return result; // COMMIT may still be running, so let the key expire
    }
    let unlock = "if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('DEL', KEYS[1]) end";
    // A failed unlock must not turn a committed payment into an error.
    let _ = redis::cmd("EVAL").arg((unlock, 1, &key, &owner)).exec_async(redis).await;
    result
}
