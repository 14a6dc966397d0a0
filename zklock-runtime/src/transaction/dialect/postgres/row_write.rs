//! The one clause with which zklock's plain statements advance a fence row (G2).
//!
//! `begin.sql` and `until_commit/function.sql` repeat its condition, because a stored function cannot change.

use std::fmt::Display;

use sqlx::{AssertSqlSafe, query};

use super::advance::Query;
use crate::transaction::fence_row::Row;

/// The parameters that [`bound`] binds, which are the key, the lock store, the token, the attempt and the writer.
pub(super) const PARAMETERS: [&str; 5] = ["$1", "$2", "$3", "$4", "$5"];

/// Returns the UPDATE of a row in `table`. `values` are SQL expressions in the order of [`PARAMETERS`]. The caller
/// can append further conditions.
pub(super) fn update(table: &str, values: &[impl Display; 5]) -> String {
    format!("UPDATE {table} {} AND path = {}", set_if_later(values, ""), values[0])
}

/// Returns one UPDATE for all `rows`, which yields the index of each row that it has advanced. Unless it `may_wait`,
/// the statement fails at a row that another transaction has locked.
///
/// An UPDATE locks its rows in the order of its plan, which could deadlock with a transaction that follows the order of
/// the paths. The lateral subquery therefore locks them first. Without the last condition, the server would scan a
/// table of up to some 20,000 rows.
pub(super) fn update_all(table: &str, rows: &[&Row], may_wait: bool) -> String {
    let column = |of: fn(&Row) -> &[u8]| {
        let values: Vec<_> = rows.iter().map(|row| hex::encode(of(row))).collect();
        format!("'{{{}}}'::text[]", values.join(","))
    };
    let values = ["key", "e", "t", "a", "w"].map(|name| format!("decode(list.{name}, 'hex')"));

    format!(
        "WITH list AS MATERIALIZED (SELECT * FROM unnest({}, {}, {}, {}, {}) \
         WITH ORDINALITY given(key, e, t, a, w, nth), \
         LATERAL (SELECT path AS found FROM {table} WHERE path = convert_from(decode(key, 'hex'), 'UTF8') \
         FOR NO KEY UPDATE{}) locked) \
         UPDATE {table} {} AND path = found AND path = ANY (ARRAY(SELECT found FROM list)) RETURNING nth::int4 - 1",
        column(|row| row.key.as_bytes()),
        column(|row| &row.ensemble),
        column(|row| &row.token),
        column(|row| &row.attempt),
        column(|row| &row.writer),
        if may_wait { "" } else { " NOWAIT" },
        set_if_later(&values, " FROM list"),
    )
}

/// Returns the statement that inserts the [`PARAMETERS`] for each row of the clauses `source`, or advances the
/// existing row.
pub(super) fn upsert(table: &str, source: &str) -> String {
    format!(
        "INSERT INTO {table} (path, ensemble, token, attempt, writer) SELECT $1, $2, $3, $4, $5 {source} \
         ON CONFLICT (path) DO UPDATE {}",
        set_if_later(&PARAMETERS, "")
    )
}

/// A joined transaction may have begun before the previous holder's. `updated_at` must not go back then, because the
/// next holder compares that time with its own `now()`.
fn set_if_later([_, ensemble, token, attempt, writer]: &[impl Display; 5], from: &str) -> String {
    format!(
        "SET token = {token}, attempt = {attempt}, writer = {writer}, \
         updated_at = greatest(zklock_fence.updated_at, now()){from} WHERE zklock_fence.ensemble = {ensemble} \
         AND (zklock_fence.token < {token} OR (zklock_fence.token = {token} AND zklock_fence.attempt = {attempt}))"
    )
}

/// Builds the query for `text`, and binds the [`PARAMETERS`].
pub(super) fn bound(text: String, row: &Row) -> Query {
    let Row { key, ensemble, token, attempt, writer, .. } = row;
    query(AssertSqlSafe(text))
        .bind(key)
        .bind(&ensemble[..])
        .bind(&token[..])
        .bind(&attempt[..])
        .bind(&writer[..])
}
