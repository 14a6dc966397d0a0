//! Runs a body at most once per idempotency key, in a transaction that the caller commits (G14).
//!
//! The claim of the key and the body share a savepoint. zklock cannot roll back to it when the call is
//! dropped, so the record says that it is unfinished until the result is stored.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use super::{joined, route};
use crate::{
    call::{
        granted::{Call, end},
        run_body::Interrupted,
        transactional::{
            after_commit,
            once::{Answers, serialized, set_replayed, stored_result},
        },
    },
    error::{Cause, Error},
    observe,
    transaction::{Backend, BoxFuture, DynTransaction, Once, Record, SqlError, UNFINISHED},
};

/// How long a failed call waits for its rollback. A statement of its body may still be running.
const ROLLBACK_TIME: Duration = Duration::from_secs(1);

/// The error codes with which a retry would fail to store its result again: a missing privilege on PostgreSQL
/// and MySQL, a read-only transaction on PostgreSQL and SQLite, and a character that the encoding lacks.
const PERMANENT: [&str; 6] = ["42501", "42000", "25006", "8", "22021", "22P05"];

/// A key that a call has claimed, and whose result is still to be stored.
#[derive(Debug)]
pub struct ClaimedKey {
    once: Arc<Once>,
    table: Arc<str>,
    is_mysql: bool,
}

/// Claims the key, or breaks with the stored result of an earlier call.
pub(crate) async fn claim<R>(
    call: &mut Call,
    tx: &mut dyn DynTransaction,
    once: Arc<Once>,
    answers: &Answers<R>,
) -> Result<ControlFlow<R, ClaimedKey>, Error> {
    let failed = |error: SqlError| error.before_the_body(&once.first_path);
    savepoint(tx, "", &once).await.map_err(failed)?;
    let (key, record) = match insert(call, tx, &once).await {
        Ok((key, None)) => {
            after_commit::refuse(call);
            return Ok(ControlFlow::Continue(key));
        }
        Ok((key, Some(record))) => (key, record),
        Err(error) => {
            drop(roll_back(tx, &once).await);
            return Err(error);
        }
    };
    savepoint(tx, "RELEASE", &once).await.map_err(failed)?;
    let value = stored_result(&once, &record, answers, key.is_mysql)?;
    set_replayed(true);
    observe::outcome(call.guard.span(), "repeated");
    Ok(ControlFlow::Break(value))
}

/// Inserts an unfinished record, or returns the record of an earlier call.
fn insert<'a>(
    call: &'a mut Call,
    tx: &'a mut dyn DynTransaction,
    once: &'a Arc<Once>,
) -> BoxFuture<'a, Result<(ClaimedKey, Option<Record>), Error>> {
    Box::pin(async move {
        let ((table, record), is_mysql) = match route(tx) {
            #[cfg(feature = "postgres")]
            Backend::Postgres(connection) => {
                (joined::claim::<sqlx::Postgres>(call, connection, once).await?, false)
            }
            #[cfg(feature = "mysql")]
            Backend::MySql(connection) => (joined::claim::<sqlx::MySql>(call, connection, once).await?, true),
            #[cfg(feature = "sqlite")]
            Backend::Sqlite(connection) => {
                (joined::claim::<sqlx::Sqlite>(call, connection, once).await?, false)
            }
            #[cfg(feature = "postgres")]
            Backend::OtherLibrary => {
                let claim =
                    crate::transaction::until_commit::once::claim(tx, call.guard.locks().databases(), once);
                (claim.await.map_err(|error| error.before_the_body(&once.first_path))?, false)
            }
            // The call has its lock, so the database is supported.
            #[cfg(not(feature = "postgres"))]
            Backend::OtherLibrary => return Err(Error::Closed),
            Backend::Unsupported(_) => return Err(Error::Closed),
        };
        Ok((ClaimedKey { once: once.clone(), table, is_mysql }, record))
    })
}

/// Stores the body's result if it `commits`. Otherwise undoes the claim and the writes of the body.
pub(crate) async fn finish<R>(
    call: Call,
    tx: &mut dyn DynTransaction,
    key: ClaimedKey,
    answers: &Answers<R>,
    output: Result<R, Interrupted>,
    commits: fn(&R) -> bool,
) -> Result<R, Error> {
    set_replayed(false);
    let output = output.map_err(|interrupted| interrupted.error(call.guard.hold()));
    let error = match output.and_then(|value| call.guard.check().map(|()| value)) {
        Ok(value) if !commits(&value) => {
            let outcome = if roll_back(tx, &key.once).await.is_ok() { "rolled back" } else { "unknown" };
            observe::outcome(call.guard.span(), outcome);
            return Ok(value);
        }
        Ok(value) => {
            let answer = serialized(&key.once, answers, &value);
            let Err(error) = async { key.store(tx, &answer?).await }.await else {
                observe::outcome(call.guard.span(), "joined");
                return Ok(value);
            };
            error
        }
        Err(error) => error,
    };
    let background = call.guard.locks().background();
    let is_undone = tokio::select! {
        undone = roll_back(tx, &key.once) => undone.is_ok(),
        () = background.sleep_until(background.clock().now() + ROLLBACK_TIME) => false,
    };
    // On MySQL, a rollback spares the tables that have no transactions.
    let is_undone = is_undone && !key.is_mysql && !call.frame.may_have_committed();
    let error = if is_undone { error.with_rolled_back(true) } else { error.with_possible_commits() };
    Err(end(call, error).await)
}

impl ClaimedKey {
    /// Replaces the mark in the record with `answer`, and releases the savepoint.
    async fn store(&self, tx: &mut dyn DynTransaction, answer: &str) -> Result<(), Error> {
        let Self { once, table, is_mysql } = self;
        let path = || once.first_path.clone();
        let not_committed = |source| Error::NotCommitted { path: path(), rolled_back: true, source };
        let refused = |reason| not_committed(Cause::new(Error::Config { reason }));
        let failed = |error: SqlError| match error.sqlstate() {
            Some(code) if PERMANENT.contains(&code) => {
                refused(format!("the result of `once` cannot be stored: {error}"))
            }
            _ => not_committed(Cause::new(error)),
        };
        let values = [answer, &once.template, &once.key];
        if *is_mysql {
            // A statement of the body can end the transaction without notice. The record must then stay
            // unfinished, so the release comes first and proves that the transaction is still open.
            savepoint(tx, "RELEASE", once).await.map_err(failed)?;
            let update = format!("UPDATE {table} SET answer = ? WHERE template = ? AND once_key = ?");
            return tx.query(&update, &values).await.map(drop).map_err(failed);
        }
        let update = format!(
            "UPDATE {table} SET answer = $1 WHERE template = $2 AND once_key = $3 AND answer = '{UNFINISHED}' \
             RETURNING path AS value"
        );
        if tx.query(&update, &values).await.map_err(failed)?.is_none() {
            return Err(refused("the body has removed or hidden its record in `zklock_once`".to_owned()));
        }
        savepoint(tx, "RELEASE", once).await.map_err(failed)
    }
}

async fn roll_back(tx: &mut dyn DynTransaction, once: &Once) -> Result<(), SqlError> {
    savepoint(tx, "ROLLBACK TO", once).await?;
    savepoint(tx, "RELEASE", once).await
}

/// Sets the call's savepoint, or applies `command` to it. The name is unique, because a dropped inner
/// call leaves its own savepoint behind.
async fn savepoint(tx: &mut dyn DynTransaction, command: &str, once: &Once) -> Result<(), SqlError> {
    tx.query(&format!("{command} SAVEPOINT zklock_until_commit_{}", once.number), &[]).await.map(drop)
}
