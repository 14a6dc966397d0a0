//! Keeps transactions with many paths from filling PostgreSQL's lock table.
//!
//! Each path takes up to three advisory locks. All connections keep their locks in one table of a fixed size, and
//! any transaction fails with "out of shared memory" while that table is full. The server reserves 64 entries for
//! each connection by default, which is enough for [`PATHS_PER_SHARE`] paths. Transactions with more paths have a budget
//! of half of the table, and two checks keep them within it:
//!
//! - `pg_locks` must show room. That count covers all databases of the server, but a burst of calls would pass it together.
//! - The transaction needs a *share* for each further [`PATHS_PER_SHARE`] paths, which a burst cannot evade. A share is an
//!   advisory lock too, so it counts only within its database, and the end of the transaction returns it.
//!
//! No grant depends on the budget.

use crate::transaction::joined::sql_transaction::{DynTransaction, SqlError};

/// The number of paths that one share stands for. A transaction can lock that many without a share.
pub(crate) const PATHS_PER_SHARE: usize = 16;

/// The first key of each share's advisory lock, which spells `zklo`. The second key is the share's number.
const KEY: i32 = 2_053_860_463;

/// The setting in which [`reserve`] records how many paths the budget allows the transaction.
pub(super) const ALLOWED_PATHS: &str = "zklock.allowed_paths";

/// An SQL expression for the number of entries in the budget.
const ENTRIES: &str =
    "current_setting('max_connections')::int4 * current_setting('max_locks_per_transaction')::int4 / 2";

/// Returns the number of shares that a transaction needs for `paths` paths.
pub(crate) fn shares_for(paths: usize) -> usize {
    paths.saturating_sub(1) / PATHS_PER_SHARE
}

/// Returns an SQL condition that is true if the budget has room, and the transaction has got `shares` shares.
/// It never waits. If it is false, the transaction keeps the shares that it has got.
pub(super) fn try_shares(shares: &str) -> String {
    let entries_per_share = 3 * PATHS_PER_SHARE + 1;
    format!(
        "CASE WHEN (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory') < {ENTRIES} THEN \
         (SELECT count(*) FROM (SELECT FROM (SELECT generate_series(1, {ENTRIES} / {entries_per_share}) AS share) budget \
         WHERE pg_try_advisory_xact_lock({KEY}, share) LIMIT {shares}) taken) = {shares} END"
    )
}

/// Tries to get the application's transaction room for `paths` paths in all, and returns whether it has that room.
/// Unless it `needs_shares`, only the count of `pg_locks` decides.
///
/// Such transactions add paths over time, so several of them could use up the budget and then all wait for it.
/// Share 0 lets one of them at a time exceed the budget.
pub(crate) async fn reserve(
    tx: &mut dyn DynTransaction,
    paths: usize,
    needs_shares: bool,
) -> Result<bool, SqlError> {
    let text = format!(
        "SELECT set_config('{ALLOWED_PATHS}', $2::text, true) AS value \
         WHERE CASE WHEN {} THEN true ELSE pg_try_advisory_xact_lock({KEY}, 0) END",
        try_shares("$1::text::int4")
    );
    let allowed = (shares_for(paths) + 1) * PATHS_PER_SHARE;
    let shares = if needs_shares { shares_for(paths) } else { 0 };
    Ok(tx.query(&text, &[&shares.to_string(), &allowed.to_string()]).await?.is_some())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_first_16_paths_need_no_share() {
        assert_eq!([0, 1, 16, 17, 32, 33, 250].map(super::shares_for), [0, 0, 0, 1, 1, 2, 15]);
    }
}
