//! Adjusts the errors of a transactional call whose body has not started.

use crate::error::{Cause, Error};

/// Adjusts an error that occurred before the user's function started. `Overrun` becomes
/// `Error::Database`, because the lock's time was spent waiting for the database. Other errors are
/// marked as rolled back, because the function has written nothing.
pub(crate) fn before_the_body(error: Error) -> Error {
    match error {
        Error::Overrun { path, held, outcome, .. } => Error::Database {
            path,
            source: Cause::new(format!(
                "the transaction did not start within the {held:.1?} that the lock may be held. Possible \
                 causes: the database is overloaded, the connection got no reply, or an older transaction \
                 on the same path was still open; retry, or allow a longer `timeout`"
            )),
            outcome,
        },
        error => error.with_rolled_back(true),
    }
}

/// Does the same for a call in the transaction of its caller.
pub(crate) fn before_joined_body(error: Error) -> Error {
    before_the_body(error).in_callers_transaction()
}
