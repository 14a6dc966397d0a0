//! Runs a body at most once per idempotency key, in a transaction that the caller commits (G14).
//!
//! The claim of the key and the body share a savepoint. zklock cannot roll back to that savepoint
//! when the call is dropped, so the key's record is marked as unfinished until the result is stored.
//!
//! If the application drops the call and commits anyway, the mark stays, and repeats fail with `TransactionEnded`.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

#[cfg(feature = "mysql")]
use super::innodb;
#[cfg(feature = "postgres")]
use super::postgres;
use super::{joined::joinable, wait_for_turn};
#[cfg(feature = "mysql")]
use crate::transaction::{limits::until_after, release_and_store};
#[cfg(feature = "postgres")]
use crate::transaction::{look_up, store_in};
use crate::{
    call::{
        granted::{Call, end},
        run_body::Interrupted,
        transactional::{
            after_commit,
            errors::before_joined_body,
            once::{ResultCodec, look_up_beside, lookup_time, nested, replayed, serialized, set_replayed},
        },
    },
    error::{
        Cause, Error,
        code::{INTERRUPTIONS, my, pg},
    },
    handle::locks::Locks,
    observe,
    transaction::{
        Backend, BoxFuture, Claim, DynTransaction, Impossible, Once, SqlError, State, TimeLeft, interrupted,
        joined::conflict::{Fate, Stage},
        limits::{RESTORE_TIMEOUT, while_held},
    },
};

/// How long a failed call waits for its rollback. A statement of its body may still be running.
const ROLLBACK_TIME: Duration = Duration::from_secs(1);

/// The error codes with which a retry would fail to store its result again: a missing privilege on PostgreSQL
/// and MySQL, and a read-only transaction on PostgreSQL and SQLite.
const PERMANENT: [&str; 4] = ["42501", "42000", "25006", "8"];

/// A key that a call has claimed, and whose result is still to be stored.
#[derive(Debug)]
pub struct ClaimedKey {
    once: Arc<Once>,
    #[cfg_attr(
        not(any(feature = "postgres", feature = "sqlite")),
        allow(dead_code, reason = "MySQL has one name")
    )]
    table: Arc<str>,
    savepoint: Savepoint,
}

/// Claims the key, or breaks with the stored result of an earlier call.
pub(crate) async fn claim<R>(
    call: &Call,
    tx: &mut dyn DynTransaction,
    once: Arc<Once>,
    codec: &ResultCodec<R>,
) -> Result<ControlFlow<R, ClaimedKey>, Error> {
    let failed = |error: SqlError| error.before_the_body(&once.first_path);
    let savepoint = Savepoint::of(call);
    if let Err(error) = savepoint.set(tx).await {
        return Err(explain(call, tx, Stage::Start, failed(error)).await);
    }

    let error = match insert(call, tx, &savepoint, &once).await {
        Ok(Claim { state: State::Runs { .. }, table, .. }) => {
            after_commit::refuse(call);
            return Ok(ControlFlow::Continue(ClaimedKey { once, table, savepoint }));
        }
        Ok(Claim { state: State::Repeats(record), .. }) => {
            if let Err(error) = savepoint.release(tx).await {
                // The caller's transaction may be unusable, but the error must not deny the first call's commit.
                return Err(explain(call, tx, Stage::Start, interrupted(call.guard.hold(), error)).await);
            }

            let value = replayed(&once, &record, codec)?;
            observe::outcome(call.guard.span(), "repeated");
            return Ok(ControlFlow::Break(value));
        }
        Ok(_) => nested(&once),
        Err(error) => error,
    };
    Err(roll_back_claim(call, tx, &savepoint, error).await)
}

/// Undoes a claim that has failed with `error`, and returns the error for the caller.
async fn roll_back_claim(
    call: &Call,
    tx: &mut dyn DynTransaction,
    savepoint: &Savepoint,
    error: Error,
) -> Error {
    // A failed rollback would hide the conflict that has ended the transaction.
    let fate = find_fate(call, tx, Stage::Start, &error).await;
    if fate.refuses_writes() {
        return fate.explain(error);
    }

    let limit = call.guard.remaining().unwrap_or_default().saturating_add(RESTORE_TIMEOUT);
    let rolled_back = {
        let mut roll_back = Box::pin(savepoint.roll_back(tx));
        match within(call, limit, &mut roll_back).await {
            Some(result) => Some(result),
            None => call.read_or_kill(roll_back).await,
        }
    };
    let Some(Err(cleanup)) = rolled_back else { return error };

    // The rollback may have consumed the error that was meant for the caller's next statement.
    let fate = fate_after_cleanup(call, tx, Stage::Start, &cleanup).await;
    if error.has_unknown_outcome() { error } else { fate.explain(error) }
}

/// Inserts an unfinished record behind `savepoint`, or finds the record of an earlier call.
fn insert<'a>(
    call: &'a Call,
    tx: &'a mut dyn DynTransaction,
    savepoint: &'a Savepoint,
    once: &'a Arc<Once>,
) -> BoxFuture<'a, Result<Claim, Error>> {
    Box::pin(async move {
        let hold = call.guard.hold();
        let time_left = TimeLeft::now(hold);

        if let Some(connection) = joinable(tx) {
            let claim = while_held(hold, connection.claim(call, &savepoint.0, once)).await.flatten();
            return claim
                .and_then(|claim| time_left.restore(hold).map(|()| claim))
                .map_err(before_joined_body);
        }

        // After a takeover, the server limits this wait. If the lock has ended, the call reports that instead of
        // running its body.
        #[cfg(feature = "postgres")]
        return postgres::claim(call, tx, once).await.inspect(|_| drop(time_left.restore(hold)));
        #[cfg(not(feature = "postgres"))]
        Err(Impossible::LockOnUnsupportedDatabase.into())
    })
}

/// Returns the stored result for a call that did not get its lock, or `None` unless an earlier call with
/// the same key has finished. A lookup that may have aborted the transaction gives an error.
pub(crate) async fn replay_without_lock<R>(
    locks: &Locks,
    tx: &mut dyn DynTransaction,
    once: &Arc<Once>,
    codec: &ResultCodec<R>,
) -> Option<Result<R, Error>> {
    // In a shared transaction, the lookup must not see or undo the work of a running call.
    let _turn = match tx.shared_id() {
        Some(transaction) => {
            Some(wait_for_turn(locks, transaction, locks.background().clock().now() + lookup_time()).await?)
        }
        None => None,
    };

    // The attempt to lock has already run a query on PostgreSQL.
    let record = match tx.connection() {
        #[cfg(feature = "postgres")]
        Backend::Postgres(connection) => {
            look_up_beside::<sqlx::Postgres>(locks, connection, true, once.clone()).await
        }
        #[cfg(feature = "mysql")]
        Backend::MySql(connection) => {
            look_up_beside::<sqlx::MySql>(locks, connection, false, once.clone()).await
        }
        #[cfg(feature = "sqlite")]
        Backend::Sqlite(connection) => {
            look_up_beside::<sqlx::Sqlite>(locks, connection, false, once.clone()).await
        }
        #[cfg(feature = "postgres")]
        Backend::OtherLibrary => look_up(tx, crate::transaction::ONCE_TABLE, once)
            .await
            .map_err(|error| error.before_the_body(&once.first_path)),
        _ => Ok(None),
    };

    Some(record.transpose()?.and_then(|record| replayed(once, &record, codec)))
}

/// Stores the body's result if it `commits`. Otherwise undoes the claim and the writes of the body.
pub(crate) async fn finish<R>(
    call: Call,
    tx: &mut dyn DynTransaction,
    key: ClaimedKey,
    codec: &ResultCodec<R>,
    output: Result<R, Interrupted>,
    commits: fn(&R) -> bool,
) -> Result<R, Error> {
    set_replayed(false);
    let output = output.map_err(|interrupted| interrupted.error(call.guard.hold()));
    let error = match output.and_then(|value| call.guard.check().map(|()| value)) {
        Ok(value) if !commits(&value) => {
            return match key.roll_back_after_body(&call, tx).await {
                Ok(outcome) => {
                    observe::outcome(call.guard.span(), outcome);
                    Ok(value)
                }
                Err(error) => Err(end(call, error).await),
            };
        }
        Ok(value) => {
            let answer = serialized(&key.once, codec, &value);
            let Err(error) = async { key.store(&call, tx, &answer?).await }.await else {
                observe::outcome(call.guard.span(), "joined");
                return Ok(value);
            };
            error
        }
        Err(error) => error,
    };

    let error = key.roll_back_after_error(&call, tx, error).await;
    Err(end(call, error).await)
}

/// Returns the error for the caller after one of zklock's statements has failed with `error`.
async fn explain(call: &Call, tx: &mut dyn DynTransaction, stage: Stage, error: Error) -> Error {
    find_fate(call, tx, stage, &error).await.explain(error)
}

/// Finds out whether the transaction has survived `error`, and refuses its later writes if not.
#[cfg_attr(not(feature = "mysql"), expect(unused_variables, reason = "only InnoDB has such conflicts"))]
fn find_fate<'a>(
    call: &'a Call,
    tx: &'a mut dyn DynTransaction,
    stage: Stage,
    error: &'a (dyn std::error::Error + Send + Sync + 'static),
) -> BoxFuture<'a, Fate> {
    Box::pin(async move {
        #[cfg(feature = "mysql")]
        if let Backend::MySql(connection) = tx.connection() {
            return innodb::after_statement(call, connection, stage, error).await;
        }
        Fate::Survived
    })
}

/// Does the same as [`find_fate`] after the call's rollback has failed with `error`.
#[cfg_attr(not(feature = "mysql"), expect(unused_variables, reason = "only InnoDB has such conflicts"))]
fn fate_after_cleanup<'a>(
    call: &'a Call,
    tx: &'a mut dyn DynTransaction,
    stage: Stage,
    error: &'a SqlError,
) -> BoxFuture<'a, Fate> {
    Box::pin(async move {
        #[cfg(feature = "mysql")]
        if let Backend::MySql(connection) = tx.connection() {
            return innodb::after_cleanup(call, connection, stage, error).await;
        }
        Fate::Survived
    })
}

/// Awaits `step` for at most `limit`. A blocking call has no Tokio runtime, so this uses zklock's own timers.
async fn within<T>(call: &Call, limit: Duration, step: impl Future<Output = T>) -> Option<T> {
    let background = call.guard.locks().background();
    tokio::select! {
        biased;
        value = step => Some(value),
        () = background.sleep_until(background.clock().now() + limit) => None,
    }
}

/// Returns whether a cleanup that has failed with `error` leaves a transaction that must not commit, although that
/// transaction is still open.
fn may_have_aborted(error: &SqlError) -> bool {
    error.sqlstate().is_some_and(|code| INTERRUPTIONS.contains(&code) || code == pg::IN_FAILED_TRANSACTION)
}

/// Makes a conflict give `TransactionEnded` even if it is not safe to retry, which callers of this form expect.
fn as_conflict(error: Error) -> Error {
    let is_conflict = my::is_conflict_in(&error);
    match error {
        Error::NotCommitted { path, source, outcome, .. } if is_conflict => {
            Error::TransactionEnded { path, source, outcome }
        }
        error => error,
    }
}

impl ClaimedKey {
    /// Undoes the claim and the writes of the body after an `error` of zklock, and returns the error for the caller.
    async fn roll_back_after_error(&self, call: &Call, tx: &mut dyn DynTransaction, error: Error) -> Error {
        let hold = call.guard.hold();
        let fate = find_fate(call, tx, Stage::Finish, &error).await;
        if fate.refuses_writes() {
            return fate.explain(as_conflict(error));
        }

        let returned = self.return_in_time(call, tx).await;
        let is_undone = matches!(returned, Some(Ok(())));
        let cleanup =
            if is_undone { within(call, ROLLBACK_TIME, self.savepoint.release(tx)).await } else { returned };

        if let Some(Err(cleanup)) = cleanup {
            let fate = fate_after_cleanup(call, tx, Stage::Finish, &cleanup).await;
            if fate.is_retryable() || is_undone && (fate.refuses_writes() || may_have_aborted(&cleanup)) {
                return fate.explain(interrupted(hold, cleanup));
            }
        }

        // On MySQL, a rollback spares the tables that have no transactions.
        #[cfg(feature = "mysql")]
        let is_undone = is_undone && !matches!(tx.connection(), Backend::MySql(_));
        let is_undone = is_undone && !call.frame.may_have_committed();
        if is_undone { error.with_rolled_back(true) } else { error.with_possible_commits() }
    }

    /// Rolls back to the savepoint. Returns `None` if the server does not reply in time.
    async fn return_in_time(&self, call: &Call, tx: &mut dyn DynTransaction) -> Option<Result<(), SqlError>> {
        #[cfg(feature = "mysql")]
        if let Backend::MySql(connection) = tx.connection() {
            let mut step = Box::pin(innodb::return_to(connection, &self.savepoint.0));
            return match within(call, ROLLBACK_TIME, &mut step).await {
                Some(returned) => Some(returned),
                None => call.read_or_kill(step).await,
            };
        }
        within(call, ROLLBACK_TIME, self.savepoint.return_to(tx)).await
    }

    /// Undoes the claim and the writes of a body that has returned its own error, and returns the outcome for the
    /// call's span. The caller may go on after the body's error, so an interrupted rollback must replace that error.
    async fn roll_back_after_body(
        &self,
        call: &Call,
        tx: &mut dyn DynTransaction,
    ) -> Result<&'static str, Error> {
        let hold = call.guard.hold();

        #[cfg(feature = "mysql")]
        if let Backend::MySql(connection) = tx.connection() {
            let undo = innodb::roll_back_after_body(call, connection, &self.savepoint.0);
            match innodb::finish_or_kill(call, undo).await.transpose()? {
                Some(Fate::Survived) | None => {}
                Some(Fate::RolledBack) => return Ok("deadlock"),
                Some(_) => return Ok("unknown"),
            }
        }

        let Err(error) = self.savepoint.roll_back(tx).await else { return Ok("rolled back") };
        let fate = fate_after_cleanup(call, tx, Stage::Finish, &error).await;
        if fate.refuses_writes() || may_have_aborted(&error) {
            return Err(fate.explain(interrupted(hold, error)));
        }
        Ok("unknown")
    }

    /// Replaces the `UNFINISHED` mark in the key's record with `answer`, and releases the savepoint.
    #[cfg_attr(
        not(any(feature = "postgres", feature = "sqlite")),
        allow(unreachable_code, reason = "MySQL returns early")
    )]
    #[cfg_attr(not(feature = "mysql"), expect(unused_variables, reason = "only MySQL needs a time limit"))]
    async fn store(&self, call: &Call, tx: &mut dyn DynTransaction, answer: &str) -> Result<(), Error> {
        let Self { once, savepoint, .. } = self;
        let path = || once.first_path.clone();
        let not_committed = |source| Error::not_committed(path(), source);
        let refused = |reason| not_committed(Cause::new(Error::config(reason)));
        let failed = |error: SqlError| match error.sqlstate() {
            Some(code) if PERMANENT.contains(&code) => {
                refused(format!("the result of `once` cannot be stored: {error}"))
            }
            // The body has ignored the error of a statement, which it would do again in a repeat.
            Some(pg::IN_FAILED_TRANSACTION) => not_committed(Cause::new(error)).permanent(),
            _ => not_committed(Cause::new(error)),
        };
        let on_sqlx = |error| match error {
            sqlx::Error::Configuration(reason) => {
                refused(format!("the result of `once` cannot be stored: {reason}"))
            }
            error => failed(SqlError::from_sqlx(error)),
        };

        match tx.connection() {
            #[cfg(feature = "mysql")]
            Backend::MySql(connection) => {
                let store = Box::pin(release_and_store(connection, &savepoint.0, once, answer));
                let Some(stored) = until_after(call.guard.hold(), RESTORE_TIMEOUT, store).await else {
                    innodb::kill_if_stuck(call, connection).await;
                    return Err(not_committed(Cause::new("the database did not answer in time")));
                };
                return stored.map_err(on_sqlx);
            }
            #[cfg(feature = "sqlite")]
            Backend::Sqlite(connection) => {
                store::<sqlx::Sqlite>(connection, &self.table, once, answer).await.map_err(on_sqlx)?;
            }
            #[cfg(feature = "postgres")]
            Backend::Postgres(_) | Backend::OtherLibrary => {
                store_in(tx, &self.table, once, answer).await.map_err(on_sqlx)?;
            }
            _ => return Err(Impossible::LockOnUnsupportedDatabase.into()),
        }

        savepoint.release(tx).await.map_err(failed)
    }
}

#[cfg(feature = "sqlite")]
async fn store<DB: crate::transaction::Database>(
    connection: &mut DB::Connection,
    table: &str,
    once: &Once,
    answer: &str,
) -> sqlx::Result<()> {
    DB::store_result(connection, table, once, answer).await
}

/// The name of the savepoint that a call sets before it claims its key.
#[derive(Debug)]
struct Savepoint(String);

impl Savepoint {
    /// A dropped inner call leaves its savepoint behind, so each depth of nesting has its own name. A name
    /// for each call would fill the server's statistics of statements.
    fn of(call: &Call) -> Self {
        Self(format!("zklock_until_commit_{}", call.frame.depth()))
    }

    async fn set(&self, tx: &mut dyn DynTransaction) -> Result<(), SqlError> {
        tx.query(&format!("SAVEPOINT {}", self.0), &[]).await.map(drop)
    }

    async fn release(&self, tx: &mut dyn DynTransaction) -> Result<(), SqlError> {
        tx.query(&format!("RELEASE SAVEPOINT {}", self.0), &[]).await.map(drop)
    }

    async fn roll_back(&self, tx: &mut dyn DynTransaction) -> Result<(), SqlError> {
        self.return_to(tx).await?;
        self.release(tx).await
    }

    /// Rolls back to the savepoint. The first attempt may get the error of a statement that the body has abandoned.
    /// After a conflict, a second attempt could only fail, and its error would hide that conflict.
    async fn return_to(&self, tx: &mut dyn DynTransaction) -> Result<(), SqlError> {
        let text = format!("ROLLBACK TO SAVEPOINT {}", self.0);
        match tx.query(&text, &[]).await {
            Err(error) if error.sqlstate().is_some() && !my::is_conflict_in(&error) => {
                tx.query(&text, &[]).await.map(drop)
            }
            reply => reply.map(drop),
        }
    }
}
