//! Builds the parts of statements that handle all rows of a long list at once.
//!
//! For `path IN (..)`, the server scans a small table despite FORCE INDEX, and so locks the rows of other paths. These
//! statements therefore read the list as a table of its own, and look up each of its rows by the primary key.
//! `tests/servers/mysql/long_lists.rs` tests that they lock nothing else.

use crate::transaction::fence_row::Row;

/// The hint that follows the first word of such a statement on MySQL. The server takes the list for a table without
/// an index, which `max_join_size` and `sql_safe_updates` could forbid.
pub(super) const HINT: &str = "SET_VAR(sql_big_selects = ON) SET_VAR(sql_safe_updates = OFF)";

/// Returns the prefix that does the same as [`HINT`] on MariaDB. `further` has more settings in versioned comments,
/// because MariaDB would ignore the first of two prefixes.
pub(super) fn prefix(further: &str) -> String {
    format!("/*M! SET STATEMENT sql_big_selects = 1, sql_safe_updates = 0 */ {further} /*M! FOR */ ")
}

/// Returns an SQL literal with `keys`, which [`table`] can read.
pub(super) fn literal<K: AsRef<[u8]>>(keys: impl IntoIterator<Item = K>) -> String {
    json(keys.into_iter().map(|key| format!("\"{}\"", hex::encode(key))))
}

fn json(items: impl Iterator<Item = String>) -> String {
    format!("_utf8mb4'[{}]'", items.collect::<Vec<_>>().join(","))
}

/// The key in a row of [`table`].
pub(super) const KEY: &str = "UNHEX(list.k)";

/// Returns a table with one row for each key in `keys`, which is an SQL expression for a [`literal`].
pub(super) fn table(keys: &str) -> String {
    format!("JSON_TABLE({keys}, '$[*]' COLUMNS (k varchar(1024) CHARACTER SET ascii PATH '$')) list")
}

/// Returns the clause that follows `STRAIGHT_JOIN` or `LEFT JOIN`, and finds the rows of `table` for each [`KEY`].
pub(super) fn lookup(table: &str, alias: &str) -> String {
    format!("{table} {alias} FORCE INDEX (PRIMARY) ON {alias}.path = {KEY}")
}

/// Returns the clause that locks the rows of `aliases`. MySQL 8.4.2 rejects a bare FOR UPDATE beside [`table`] with
/// error 3569, and MariaDB has no OF.
pub(super) fn for_update(aliases: &str) -> String {
    format!("FOR UPDATE /*!80001 OF {aliases} */")
}

/// Returns the statement that does the same as `update` for all `rows`, in their order. It needs a [`prefix`].
pub(super) fn update(rows: &[&Row]) -> String {
    let values = |row: &&Row| {
        let values = [row.key.as_bytes(), &row.ensemble, &row.token, &row.attempt, &row.writer];
        format!("[\"{}\"]", values.map(hex::encode).join("\",\""))
    };
    format!(
        "UPDATE /*+ {HINT} */ JSON_TABLE({}, '$[*]' COLUMNS (k varchar(1024) CHARACTER SET ascii PATH '$[0]', \
         e char(32) CHARACTER SET ascii PATH '$[1]', t char(28) CHARACTER SET ascii PATH '$[2]', \
         a char(32) CHARACTER SET ascii PATH '$[3]', w char(32) CHARACTER SET ascii PATH '$[4]')) list \
         STRAIGHT_JOIN {} {}",
        json(rows.iter().map(values)),
        lookup("zklock_fence", "f"),
        super::set_if_later(["e", "t", "a", "w"].map(|name| format!("UNHEX(list.{name})"))),
    )
}
