//! Takes PostgreSQL's advisory locks and zklock's lock, during a move to zklock. See `docs/guides/moving.md`.
//!
//! This also replaces a `pg_advisory_lock` around one transaction, because both kinds exclude each other on one key.
//! The transaction must run at READ COMMITTED, or its snapshot would precede the wait. For a higher level, use
//! `session_lock.rs`. If the database stores the locks, `transfer` may also keep its own `pool.begin()`.
//!
//! The paths form one list, which sorts as text. A release that took them one by one in numeric order could deadlock
//! with that list.

use sqlx::PgConnection;
use zklock::zk_lock;

use crate::work::move_money; // your work

#[zk_lock(path = ["/accounts/{from}", "/accounts/{to}"], transactional, timeout = "30s")]
async fn locked(from: i64, to: i64, #[tx(join)] tx: &mut PgConnection) -> anyhow::Result<()> {
    move_money(tx, from, to).await
}

/// The `timeout` of this transaction covers the waits for both kinds of locks, and the work.
#[zklock::transactional(isolation = "read committed", timeout = "2m")]
pub(crate) async fn transfer(from: i64, to: i64, #[tx] tx: &mut PgConnection) -> anyhow::Result<()> {
    for id in [from.min(to), from.max(to)] {
        sqlx::query("SELECT pg_advisory_xact_lock($1)").bind(id).execute(&mut *tx).await?;
    }
    locked(from, to, tx).await
}
