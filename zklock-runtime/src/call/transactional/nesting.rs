//! Refuses transactions that cannot safely run inside the transaction of an outer call.

use sqlx::Pool;

use crate::{
    call::granted::Call,
    error::{Error, ErrorFacts},
    transaction::{self, Database, Running, Tx, TxSpec, limits::while_held},
};

/// Refuses a second transaction on the same database within one call chain, unless `requires_new`
/// allows it. The second transaction would not see the first one's writes, and could deadlock with
/// it.
pub(super) fn check_nesting<DB: Database>(call: &Call, spec: TxSpec, pool: &Pool<DB>) -> Result<(), Error> {
    let options = pool.connect_options();

    let refused = call.frame.find_transaction(|outer, open| {
        let around = open.running.downcast_ref::<Running<DB>>()?;
        if !around.has_address(&options) {
            return None;
        }

        let reason = if !spec.requires_new {
            UNSEEN
        } else if DB::ONE_WRITER {
            "SQLite allows one writer at a time, so the new transaction would wait for the outer one"
        } else if outer.shares_path_with(call.guard.hold()) && !spec.unfenced {
            "both lock the same path, so the new transaction would wait for the outer one to unlock the \
             path's row in `zklock_fence`"
        } else {
            return None;
        };
        Some(refusal(call, open.function, reason))
    });
    refused.map_or(Ok(()), Err)
}

/// Returns the error for a `call` that must not begin a transaction inside that of the function `outer`.
pub(super) fn refusal(call: &Call, outer: &'static str, reason: &'static str) -> Error {
    Error::NestedTransaction { path: call.guard.path().clone(), outer, reason, outcome: ErrorFacts::PLAIN }
}

pub(super) const UNSEEN: &str = "the new transaction would not see the outer one's writes (if that is intended, write \
     `transactional(requires_new)`)";

/// Repeats the check of `check_nesting` after BEGIN, using what the server reported about itself.
/// This catches one database that is reached through different addresses.
pub(super) fn nesting_error<DB: Database>(call: &Call, spec: TxSpec, tx: &Tx<'_, DB>) -> Option<Error> {
    let running = tx.running()?;
    if spec.requires_new {
        return None;
    }

    call.frame.find_transaction(|_, open| {
        let around = open.running.downcast_ref::<Running<DB>>()?;
        let database = DB::facts(&around.identity).database?;
        (DB::facts(&running.identity).database? == database).then(|| refusal(call, open.function, UNSEEN))
    })
}

/// Refuses the options that a call cannot honour in the open transaction on `connection`.
pub(super) async fn check_joining<DB: Database>(
    call: &Call,
    spec: TxSpec,
    connection: &mut DB::Connection,
) -> Result<(), Error> {
    let hold = call.guard.hold();
    let function = hold.function();
    if spec.requires_new {
        return Err(Error::config(format!(
            "`{function}` has the option `requires_new`, so it cannot join the transaction that it was given; pass a \
             pool, or remove the option"
        )));
    }

    let Some(wanted) = spec.isolation else { return Ok(()) };
    let id = transaction::connection_id::<DB>(connection);
    let level = match call.frame.with_transaction_on(id, |_, open| open.inner_locks.level) {
        Some(level) => level,
        None => while_held(hold, transaction::read_level::<DB>(connection))
            .await?
            .map_err(|error| transaction::failed(hold, error))?,
    };
    match level {
        Some(level) if level != wanted => Err(Error::config(format!(
            "the option `isolation` of `{function}` asks for {}, so that function cannot join a transaction at {}; \
             give both the same level",
            wanted.sql(),
            level.sql()
        ))),
        _ => Ok(()),
    }
}

/// Adds the likely cause to the `error` of a call that got no connection from `pool`, if an enclosing
/// transaction occupies one. Enough concurrent outer calls leave none for their inner calls.
pub(super) fn explain_exhausted_pool<DB: Database>(call: &Call, pool: &Pool<DB>, error: Error) -> Error {
    let outer = call.frame.find_transaction(|_, open| {
        let around = open.running.downcast_ref::<Running<DB>>()?;
        (transaction::pool_id(around.pool()) == transaction::pool_id(pool)).then_some(open.function)
    });

    match (outer, &error) {
        (Some(outer), Error::Database { source, .. })
            if error.is_retryable_alone() && !transaction::pool::has_room(pool) =>
        {
            let advice = format!(
                "`requires_new` needs a second connection while `{outer}` keeps its own, and the pool is \
                 exhausted; give the inner call a separate pool, or run fewer outer calls at a time than the \
                 pool has connections ({})",
                source.inner()
            );
            transaction::failed(call.guard.hold(), advice)
        }
        _ => error,
    }
}
