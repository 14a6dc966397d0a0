//! Checks the application's idempotency keys beside `once`, during a move to zklock. See `docs/guides/moving.md`.
//!
//! The old check stays in the body, so that both records commit together. Every `Ok` is stored, so return "still in
//! progress" as an `Err`. List further values of the request, such as an amount, in `same`.
//!
//! `keep` must be the time after which the old table forgets a key. With a longer one, a new payment that reuses an
//! expired key would return `Ok` without paying.

use sqlx::PgConnection;
use zklock::zk_lock;

use crate::work::deposit; // your work

#[zk_lock(path = "/accounts/{id}", once(name = "shop::pay", key = "{id} {key}", keep = "30d"), transactional)]
pub(crate) async fn pay(id: i64, key: &str, #[tx] tx: &mut PgConnection) -> anyhow::Result<()> {
    let claim = sqlx::query("INSERT INTO seen_keys (account, key) VALUES ($1, $2) ON CONFLICT DO NOTHING");
    if claim.bind(id).bind(key).execute(&mut *tx).await?.rows_affected() == 0 {
        return Ok(()); // or the result that your table stores
    }
    deposit(tx, id).await
}
