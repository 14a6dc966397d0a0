//! Takes a session lock inside zklock's lock, for work with several transactions or none.
//!
//! The server keeps the session lock until the connection's last statement has ended. The next holder therefore cannot
//! run beside a statement that a killed or stopped holder has left running. Bypass any pooler, whose connection would
//! keep the lock. The wait for the session lock counts towards `timeout`.
//!
//! During a move to zklock, use this recipe in every function that takes the key, because the other recipes of
//! `docs/guides/moving.md` lock in the opposite order.

use sqlx::PgPool;
use zklock::zk_lock;

use crate::work::commit_deposit as write_batches; // your work

#[zk_lock(path = "/accounts/{id}", timeout = "10m")]
pub(crate) async fn import(pool: &PgPool, id: i64) -> anyhow::Result<()> {
    let mut db = pool.acquire().await?;
    db.close_on_drop(); // replaces pg_advisory_unlock

    // Without this setting, the session of each cancelled call goes on waiting, which can use up `max_connections`.
    // If the server's operating system does not support the setting, poll `pg_try_advisory_lock` instead.
    sqlx::query("SET client_connection_check_interval = '1s'").execute(&mut *db).await?;
    sqlx::query("SELECT pg_advisory_lock($1)").bind(id).execute(&mut *db).await?;
    write_batches(&mut db, id).await
}
