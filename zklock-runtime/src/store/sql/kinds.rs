//! Decides in SQL which requests in a queue may hold the lock. This is the rule of
//! [`Kind::may_hold`](crate::kind::Kind::may_hold), written so that all three databases understand
//! it.
//!
//! Each request is a row of `zklock_line`, and its ticket number orders it in the queue. In each
//! expression, `l` is the row being judged.

use super::server::{Batch, GrantState, Join, PositionQuery};
use crate::kind::Kind;

/// An SQL expression for the kind of the lock request in row `l`: 0 for exclusive, -1 for a reader,
/// or the number of permits of a semaphore. A number stored with `set_permits` overrides the one
/// that the request declared.
pub(in crate::store) const KIND: &str = "CASE WHEN l.kind > 0 \
     THEN coalesce((SELECT p.permits FROM zklock_permits p WHERE p.path = l.path), l.kind) ELSE l.kind END";

const QUEUE: &str = "FROM zklock_line a WHERE a.path = l.path";
const AHEAD: &str = "FROM zklock_line a WHERE a.path = l.path AND a.ticket < l.ticket";

/// The SQL expressions that decide whether a lock request (the row `l`) is granted or must wait.
/// They are built for each batch of requests, and are simpler if the batch has no read locks or
/// semaphores.
pub(in crate::store) struct Rule {
    /// Evaluates to NULL if the request in row `l` may hold the lock. Otherwise it evaluates to the
    /// ticket (the number that orders the queue) of the request directly ahead.
    pub(in crate::store) waits_for: String,
    /// An SQL expression that checks whether the semaphore request in row `l` declares the same
    /// number of permits as the first such request in its queue. If the numbers differ, it
    /// evaluates to the first request's number. It is NULL if they agree, or if `set_permits` has
    /// stored a number for the path.
    pub(in crate::store) disagrees: String,
}

impl Rule {
    pub(in crate::store) fn of(batch: &Batch) -> Self {
        Self::with_predecessor(batch, &format!("(SELECT a.ticket {AHEAD} ORDER BY a.ticket DESC LIMIT 1)"))
    }

    /// Builds the rule for `batch`. `before` is an SQL expression for the ticket (the number that
    /// orders the queue) of the request directly ahead of row `l`.
    pub(in crate::store) fn with_predecessor(batch: &Batch, before: &str) -> Self {
        let kinds =
            batch.joins.iter().map(|join| join.kind).chain(batch.checks.iter().map(|check| check.kind));
        let Some(permits) = kinds.filter(|kind| kind.is_shared()).map(Kind::code).max() else {
            return Self { waits_for: before.to_owned(), disagrees: "NULL".to_owned() };
        };

        // To see whether a semaphore is full, the query need not count the whole queue. A request
        // with at least `far` requests ahead of it must wait, because no semaphore in this batch
        // has more permits. `far` is rounded up to a power of two, so that only a few different
        // statements have to be prepared.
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

/// Returns `GrantState::Disagrees` if the semaphore request `entry` must be rejected because other
/// requests for its path use a different number of permits. `theirs` is that number, or `None` if
/// there is no conflict. Only a request that `batch` has just added is rejected.
pub(in crate::store) fn disagreement(batch: &Batch, entry: i64, theirs: Option<i64>) -> Option<GrantState> {
    let theirs = u32::try_from(theirs?).ok()?;
    batch.joins.iter().any(|join| join.entry == entry).then_some(GrantState::Disagrees(theirs))
}

/// Returns the SQL expression for the kind of row `l` in the reply to `queries`. Only semaphores read
/// `zklock_permits`, so that other locks do not pay for the lookup.
pub(in crate::store) fn kind_ahead(queries: &[PositionQuery]) -> &'static str {
    if queries.iter().any(|query| matches!(query.kind, Kind::Permit(_))) { KIND } else { "l.kind" }
}

/// Returns the ids of the new lock requests that must be granted immediately or not at all.
pub(in crate::store) fn tries(joins: &[Join]) -> Vec<i64> {
    joins.iter().filter(|join| join.is_try).map(|join| join.entry).collect()
}

/// Returns the ids of the new lock requests that are for a semaphore.
pub(in crate::store) fn permits(joins: &[Join]) -> Vec<i64> {
    joins.iter().filter(|join| matches!(join.kind, Kind::Permit(_))).map(|join| join.entry).collect()
}
