//! Keeps a task that connects again and again from flooding the log.

use crate::error::Error;

/// The failures that have been logged during one outage.
///
/// The first failure alone would not do, because a server may come back and then reject the login.
#[derive(Debug, Default)]
pub(super) struct LoggedFailures(Vec<Error>);

impl LoggedFailures {
    /// Returns whether the caller should log `error`, because no earlier failure had a similar cause.
    pub(super) fn insert(&mut self, error: &Error) -> bool {
        let is_new = !self.0.iter().any(|logged| logged.has_similar_cause(error));
        if is_new {
            self.0.push(error.clone());
        }
        is_new
    }
}
