//! Keeps transactions with many paths from filling PostgreSQL's lock table.
//!
//! Each path takes up to three advisory locks. All connections keep their locks in one table of a fixed size, and
//! any transaction fails with "out of shared memory" while that table is full. The server reserves 64 entries for
//! each connection by default, which is enough for [`PATHS_PER_SHARE`] paths. For each further such number of paths,
//! a transaction needs a *share* of a budget. A share is an advisory lock too, so all processes use one budget, and
//! the end of a transaction returns its shares.
//!
//! The budget is half of `max_connections * max_locks_per_transaction`. Advisory locks belong to a database, so each
//! database of a server has that budget. No grant depends on a share.

use crate::transaction::joined::sql_transaction::{DynTransaction, SqlError};

/// The number of paths that one share stands for. A transaction can lock that many without a share.
pub(crate) const PATHS_PER_SHARE: usize = 16;

/// The first key of each share's advisory lock, which spells `zklo`. The second key is the share's number.
const KEY: i32 = 2_053_860_463;

/// The setting in which [`reserve`] records how many paths the transaction's shares allow.
pub(super) const ALLOWED_PATHS: &str = "zklock.allowed_paths";

/// Returns the number of shares that a transaction needs for `paths` paths.
pub(crate) fn shares_for(paths: usize) -> usize {
    paths.saturating_sub(1) / PATHS_PER_SHARE
}

/// Returns an SQL condition that tries to take `shares` shares, and is true if the transaction then has that many.
/// It never waits. If it is false, the transaction keeps the shares that it has got.
pub(super) fn try_shares(shares: &str) -> String {
    let entries_per_share = 3 * PATHS_PER_SHARE + 1;
    format!(
        "(SELECT count(*) FROM (SELECT FROM (SELECT generate_series(1, current_setting('max_connections')::int4 \
         * current_setting('max_locks_per_transaction')::int4 / 2 / {entries_per_share}) AS share) budget \
         WHERE pg_try_advisory_xact_lock({KEY}, share) LIMIT {shares}) taken) = {shares}"
    )
}

/// Tries to give the application's transaction the shares for `paths` paths in all, and returns whether it has them.
///
/// Such a transaction adds paths over time and cannot return a share. Several of them could therefore use up the
/// budget, and then wait for each other. Share 0 prevents that, because it lets one transaction finish in any case.
pub(crate) async fn reserve(tx: &mut dyn DynTransaction, paths: usize) -> Result<bool, SqlError> {
    let text = format!(
        "SELECT set_config('{ALLOWED_PATHS}', $2::text, true) AS value \
         WHERE CASE WHEN {} THEN true ELSE pg_try_advisory_xact_lock({KEY}, 0) END",
        try_shares("$1::text::int4")
    );
    let shares = shares_for(paths);
    let allowed = (shares + 1) * PATHS_PER_SHARE;
    Ok(tx.query(&text, &[&shares.to_string(), &allowed.to_string()]).await?.is_some())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_first_16_paths_need_no_share() {
        assert_eq!([0, 1, 16, 17, 32, 33, 250].map(super::shares_for), [0, 0, 0, 1, 1, 2, 15]);
    }
}
