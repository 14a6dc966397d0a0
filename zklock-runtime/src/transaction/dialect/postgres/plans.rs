//! Keeps prepared statements from scanning a table that has grown since they were planned.
//!
//! After five executions, PostgreSQL may cache a plan for all values. If the table was small then, that
//! plan scans it until the next ANALYZE. zklock's functions forbid such plans with a setting, but a
//! statement in the application's transaction would need two more round trips for that.

/// An SQL condition that is always true, and makes the server plan each execution for the table's current
/// size. The statement's parameter `$1` must be a `text` that is never NULL.
///
/// The planner drops the subquery if it knows the parameter. A plan for all values includes the subquery's
/// cost, so the server never prefers that plan. The subquery never runs.
pub(crate) const FRESH_PLAN: &str =
    "($1::text IS NOT NULL OR (SELECT count(*) FROM generate_series(1, 100000)) = 0)";
