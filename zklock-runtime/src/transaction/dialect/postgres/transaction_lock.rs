//! Transaction locks on PostgreSQL. The lock is an advisory lock on the path, and is valid only if
//! the path's queue is empty. The function in `begin.sql` takes the lock and checks the queue.

use sqlx::{PgConnection, Postgres};

use super::{
    begin,
    function::{self, Arguments, Reply},
};
use crate::{
    error::code::{code, pg},
    transaction::{
        driver::{Driver, Limits, entry::Entered},
        own::transaction_lock::{Attempt, TakeOutcome, TransactionLock},
    },
};

impl TransactionLock for Postgres {
    async fn take(connection: &mut PgConnection, attempt: &Attempt<'_, Self>) -> sqlx::Result<TakeOutcome> {
        let &Attempt { targets, identity, limits, once, records, .. } = attempt;
        let limits = Limits { calls_function: true, ..limits };
        if once.is_some() {
            begin::run_with_call(connection, limits, attempt).await?;
        } else {
            Self::begin(connection, identity, limits, None).await?;
        }

        let arguments = Arguments { row: &targets[0].row, once: once.map(|once| (records, once)) };
        let Reply { entered, lock } = function::call(connection, identity, arguments, Some(attempt)).await?;
        Ok(lock.unwrap_or(match entered {
            Entered::Ran(_) => TakeOutcome::Refused,
            entered => TakeOutcome::NoFunction(entered),
        }))
    }

    fn is_permanent(error: &sqlx::Error) -> bool {
        // Class 0A is an unsupported feature, 22023 is a setting that the server rejects, and class
        // 42 covers missing tables and privileges. The other codes of class 22 are about the data
        // of one call, such as a `once` key that the database's encoding cannot represent.
        code(error).is_some_and(|code| {
            ["0A", pg::INVALID_PARAMETER_VALUE, "42"].iter().any(|class| code.starts_with(class))
        })
    }
}
