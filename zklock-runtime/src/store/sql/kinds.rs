//! Who may hold, as [`Kind::may_hold`](crate::kind::Kind::may_hold) says it, in SQL that all three databases understand. `l` is a row of
//! `zklock_line`.

use super::server::{Exchange, Join, Turn};
use crate::kind::Kind;

/// The kind of `l`, with the number of permits that counts.
pub(in crate::store) const KIND: &str = "CASE WHEN l.kind > 0 \
     THEN coalesce((SELECT p.permits FROM zklock_permits p WHERE p.path = l.path), l.kind) ELSE l.kind END";

const LINE: &str = "FROM zklock_line a WHERE a.path = l.path";
const AHEAD: &str = "FROM zklock_line a WHERE a.path = l.path AND a.ticket < l.ticket";

/// The expressions for one exchange. Where nobody in it shares, they are the short ones.
pub(in crate::store) struct Rule {
    /// The ticket right before `l`; null if it may hold.
    pub(in crate::store) waits_for: String,
    /// Another number of permits that the first permit of the line declares, where none is stored; else null.
    pub(in crate::store) disagrees: String,
}

impl Rule {
    pub(in crate::store) fn of(exchange: &Exchange) -> Self {
        let before = format!("(SELECT a.ticket {AHEAD} ORDER BY a.ticket DESC LIMIT 1)");
        let kinds =
            exchange.joins.iter().map(|join| join.kind).chain(exchange.looks.iter().map(|look| look.kind));
        let Some(permits) = kinds.filter(|kind| kind.is_shared()).map(Kind::code).max() else {
            return Self { waits_for: before, disagrees: "NULL".to_owned() };
        };
        // Spares those far back in a long line the counting. Rounded, so that there are few texts to prepare.
        let far = permits.unsigned_abs().max(32).next_power_of_two();
        Self {
            waits_for: format!(
                "CASE WHEN {KIND} BETWEEN 1 AND {far} AND (SELECT a.ticket {LINE} ORDER BY a.ticket LIMIT 1 OFFSET {far}) <= l.ticket \
                 OR EXISTS (SELECT 1 {AHEAD} AND a.kind * l.kind <= 0) \
                 OR l.kind > 0 AND (SELECT count(*) {AHEAD}) >= {KIND} THEN {before} END"
            ),
            disagrees: format!(
                "CASE WHEN l.kind > 0 AND NOT EXISTS (SELECT 1 FROM zklock_permits p WHERE p.path = l.path) \
                 THEN nullif((SELECT a.kind {LINE} AND a.kind > 0 ORDER BY a.ticket LIMIT 1), l.kind) END"
            ),
        }
    }
}

/// The refusal of a place that has just joined, and found `theirs` ahead of it. Who was let into the line before stays there.
pub(in crate::store) fn disagreement(exchange: &Exchange, place: i64, theirs: Option<i64>) -> Option<Turn> {
    let theirs = u32::try_from(theirs?).ok()?;
    exchange.joins.iter().any(|join| join.place == place).then_some(Turn::Disagrees(theirs))
}

/// The new places that try once.
pub(in crate::store) fn tries(joins: &[Join]) -> Vec<i64> {
    joins.iter().filter(|join| join.once).map(|join| join.place).collect()
}

/// The new places that ask for a permit.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(in crate::store) fn permits(joins: &[Join]) -> Vec<i64> {
    joins.iter().filter(|join| matches!(join.kind, Kind::Permit(_))).map(|join| join.place).collect()
}
