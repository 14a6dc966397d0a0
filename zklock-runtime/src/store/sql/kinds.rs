//! The rule of [`Kind::may_hold`](crate::kind::Kind::may_hold), written in SQL that all three
//! databases understand. In each expression, `l` is a row of `zklock_line`.

use super::server::{Batch, Join, Turn};
use crate::kind::Kind;

/// The kind of `l`. For a semaphore, a stored number of permits overrides the declared one.
pub(in crate::store) const KIND: &str = "CASE WHEN l.kind > 0 \
     THEN coalesce((SELECT p.permits FROM zklock_permits p WHERE p.path = l.path), l.kind) ELSE l.kind END";

const QUEUE: &str = "FROM zklock_line a WHERE a.path = l.path";
const AHEAD: &str = "FROM zklock_line a WHERE a.path = l.path AND a.ticket < l.ticket";

/// The SQL expressions that decide the status of the entries in one batch. A batch without readers
/// or permits gets simpler expressions.
pub(in crate::store) struct Rule {
    /// Evaluates to the ticket directly before `l`, or to NULL if `l` may hold the lock.
    pub(in crate::store) waits_for: String,
    /// Evaluates to the number of permits that the first semaphore entry in the queue declares, if
    /// it differs from that of `l` and no number is stored. Otherwise it is NULL.
    pub(in crate::store) disagrees: String,
}

impl Rule {
    #[cfg(any(feature = "postgres", feature = "sqlite"))]
    pub(in crate::store) fn of(batch: &Batch) -> Self {
        Self::with_predecessor(batch, &format!("(SELECT a.ticket {AHEAD} ORDER BY a.ticket DESC LIMIT 1)"))
    }

    /// Builds the rule from `before`, an expression for the ticket directly before `l`.
    pub(in crate::store) fn with_predecessor(batch: &Batch, before: &str) -> Self {
        let kinds =
            batch.joins.iter().map(|join| join.kind).chain(batch.checks.iter().map(|check| check.kind));
        let Some(permits) = kinds.filter(|kind| kind.is_shared()).map(Kind::code).max() else {
            return Self { waits_for: before.to_owned(), disagrees: "NULL".to_owned() };
        };
        // An entry behind position `far` cannot hold a permit, so the query skips counting the
        // entries ahead of it. Rounding to a power of two keeps the number of distinct prepared
        // statements small.
        let far = permits.unsigned_abs().max(32).next_power_of_two();
        Self {
            waits_for: format!(
                "CASE WHEN {KIND} BETWEEN 1 AND {far} AND (SELECT a.ticket {QUEUE} ORDER BY a.ticket LIMIT 1 OFFSET {far}) <= l.ticket \
                 OR EXISTS (SELECT 1 {AHEAD} AND a.kind * l.kind <= 0) \
                 OR l.kind > 0 AND (SELECT count(*) {AHEAD}) >= {KIND} THEN {before} END"
            ),
            disagrees: format!(
                "CASE WHEN l.kind > 0 AND NOT EXISTS (SELECT 1 FROM zklock_permits p WHERE p.path = l.path) \
                 THEN nullif((SELECT a.kind {QUEUE} AND a.kind > 0 ORDER BY a.ticket LIMIT 1), l.kind) END"
            ),
        }
    }
}

/// Returns `Turn::Disagrees` if the batch added this entry and the queue declares another number of
/// permits, `theirs`. An entry that an earlier batch added is never rejected.
pub(in crate::store) fn disagreement(batch: &Batch, entry: i64, theirs: Option<i64>) -> Option<Turn> {
    let theirs = u32::try_from(theirs?).ok()?;
    batch.joins.iter().any(|join| join.entry == entry).then_some(Turn::Disagrees(theirs))
}

/// Returns the ids of the new entries that try only once.
pub(in crate::store) fn tries(joins: &[Join]) -> Vec<i64> {
    joins.iter().filter(|join| join.once).map(|join| join.entry).collect()
}

/// Returns the ids of the new entries that request a permit.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(in crate::store) fn permits(joins: &[Join]) -> Vec<i64> {
    joins.iter().filter(|join| matches!(join.kind, Kind::Permit(_))).map(|join| join.entry).collect()
}
