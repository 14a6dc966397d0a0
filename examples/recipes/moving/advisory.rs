//! Takes PostgreSQL's advisory locks and zklock's lock, during a move to zklock. See `docs/guides/moving.md`.
//!
//! This also replaces a `pg_advisory_lock` around one transaction, because both kinds exclude each other on one key.
//! The transaction must run at READ COMMITTED, or its snapshot would precede the wait. At a higher level, take a
//! session lock before BEGIN, as `session_lock.rs` does. During step 2, such a call fails with a conflict if it has
//! waited for an instance without the old lock, so run its transaction again.
//!
//! The paths form one list, which sorts as text. A release that took them one by one in numeric order could deadlock
//! with that list until `wait` ends.

use sqlx::{PgConnection, PgPool};
use zklock::zk_lock;

use crate::work::move_money; // your work

#[zk_lock(path = ["/accounts/{from}", "/accounts/{to}"], until_commit = tx, timeout = "30s")]
async fn locked(tx: &mut PgConnection, from: i64, to: i64) -> anyhow::Result<()> {
    move_money(tx, from, to).await
}

pub(crate) async fn transfer(pool: &PgPool, from: i64, to: i64) -> anyhow::Result<()> {
    let mut tx = pool.begin().await?;
    for id in [from.min(to), from.max(to)] {
        sqlx::query("SELECT pg_advisory_xact_lock($1)").bind(id).execute(&mut *tx).await?;
    }
    locked(&mut tx, from, to).await?;
    Ok(tx.commit().await?)
}
