//! Faults of zklock that the checks have found, and that have to stay for now.
//!
//! Unlike an [exclusion](crate::exclusions), a known fault is no mistake of the program. Each function accepts
//! one fault as narrowly as it can. Delete it together with its fault.

use crate::history::{History, ScopeId};

/// A call passes on the retryable error of an inner call, although its own body has written to a non-transactional
/// table. Only the reply to ROLLBACK reveals that write, and a joined call never gets it.
/// After a broken connection, zklock looks for such a table instead, but that search can be cut or time out too.
pub(super) fn may_hide_myisam_write(history: &History, id: ScopeId) -> bool {
    let scope = &history.scopes[id];
    let lacks_rollback = scope.transaction != id || history.cuts > 0;
    lacks_rollback && scope.failure.is_some_and(|failure| failure.is_passed_on)
}

/// A fenced `requires_new` call is refused on the path of an enclosing `unfenced` call, although that call has
/// locked no fence row. Its body does not run, so this affects no data.
pub(super) fn may_refuse_requires_new(history: &History, kind: &str, message: &str) -> bool {
    let is_named = |path: &String| message.contains(&format!("\"{path}\""));
    kind == "nested transaction" && history.paths_fenced_in_unfenced_calls.iter().any(is_named)
}

/// A call with `once` and `retry` is not repeated if its connection breaks while its body sets a savepoint. sqlx then
/// stops counting the whole transaction, which zklock takes for a sign of a partial commit. This affects no data.
pub(super) fn may_miss_repeat(history: &History, id: ScopeId) -> bool {
    history.scopes[id].has_failed_savepoint
}
