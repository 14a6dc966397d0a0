//! Checks that a transaction may commit, sends COMMIT, and reports the outcome.
//!
//! Every result needs a proof, and without one the outcome is reported as unknown (G12). The *check* is the
//! release of the guard savepoint, which zklock set before the body ran. The release proves that the
//! transaction which zklock began is still open and has not failed, so the body has committed nothing.
//!
//! | result | proof |
//! |---|---|
//! | `Ok` | The check succeeded. COMMIT then got a reply without an error, or `lost_commit` found the commit, also on the synchronous replicas. |
//! | not committed, after COMMIT | The check succeeded. COMMIT then got an error that `Driver::is_refusal` lists, or `lost_commit` found the rollback. |
//! | not committed, before COMMIT | zklock never sent COMMIT. `rolled_back` also needs a proof from `rollback` or `conflict`, or the one in `unchecked`. |

use std::{future::Future, pin::pin, sync::Arc, time::Duration};

use sqlx::Connection;
use sqlx_core::transaction::TransactionManager;
use tokio::sync::oneshot;

use super::{
    commit_work::{Commit, TrackedWork},
    lost_commit, replication, rollback,
    savepoint::{SavepointState, is_stale_reply, probe_savepoint, undone},
    transaction::{OwnTransaction, Phase},
};
use crate::{
    background::{clock::Tick, thread::Background},
    boxed::boxed,
    error::{
        Cause, Error, LostReason,
        code::{is_read_only_transaction, pg},
    },
    hold::Hold,
    observe::log,
    transaction::{
        driver::{CommitOutcome, Database, GUARD, records::PendingResult, symptoms},
        errors::{
            IgnoredFailure, Source, after_rollback, ended, interrupted, is_after_failure, not_committed,
            not_stored,
        },
        once::Claim,
        pool::run_to_completion::RunToCompletion,
    },
};

/// Waits until the lock store is reachable again for every lock that the COMMIT depends on. COMMIT
/// must not be sent before that.
///
/// The wait fails if one of the locks is lost or times out first. It is cancel safe.
pub(crate) async fn reconnected(hold: &Arc<Hold>, background: &Background) -> Result<(), Error> {
    let needed = hold.under_commit();
    if let Some(error) = loss(&needed) {
        return Err(error);
    }

    log!(warn: path = %hold.path(),
        "disconnected from the lock store; COMMIT waits until the connection is back or the lock is lost");

    while needed.iter().any(|hold| hold.is_disconnected()) {
        // Wake up no later than the earliest timeout of these locks. The database ends the
        // transaction by itself soon after that time.
        let limit = earliest(&needed);
        background.sleep_until(limit.min(background.clock().now() + RECONNECT_POLL_INTERVAL)).await;

        let loss = needed.iter().find_map(|hold| Some((hold, hold.loss()?)));
        if let Some((hold, reason)) = loss {
            // The user's function finished in time. If the lock timed out during this wait, the
            // outage is the cause, so report `Disconnected` instead of `Overrun`.
            let is_overrun = reason == LostReason::Overrun;
            return Err(hold.error(if is_overrun { LostReason::Disconnected } else { reason }));
        }
    }
    Ok(())
}

/// How often `reconnected` checks whether the store's connection is back.
const RECONNECT_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Commits the transaction. The work continues if the caller is dropped, because once COMMIT has
/// been sent, only the database decides the outcome.
pub(crate) async fn commit<DB: Database>(transaction: Box<OwnTransaction<DB>>) -> Result<(), Error> {
    let hold = transaction.hold().clone();
    if let Err(reason) = hold.start_commit() {
        let undone = rollback::roll_back(transaction).await;
        return Err(hold.error(reason).with_rolled_back(undone));
    }
    let runtime = transaction.handle().clone();
    let response = RunToCompletion::new(runtime, |reply| run(transaction, reply)).in_span(hold.span()).await;
    response.unwrap_or_else(|| Err(unknown(&hold, "the Tokio runtime was shut down")))
}

/// Does the same as [`commit`], and spawns `work` if the commit is known to have succeeded.
pub(crate) async fn commit_and_spawn<DB: Database>(
    mut transaction: Box<OwnTransaction<DB>>,
    tracked: Arc<TrackedWork>,
    work: impl Future<Output = ()> + Send + 'static,
) -> Result<(), Error> {
    transaction.work = Arc::downgrade(&tracked);
    let hold = transaction.hold().clone();
    let runtime = transaction.handle().clone();

    let response = RunToCompletion::new(runtime, |reply| async move {
        let committed = commit(transaction).await;
        match &committed {
            Ok(()) => spawn_work(tracked, work),
            // If COMMIT was sent, this reports the work as lost.
            Err(Error::CommitUnknown { .. }) => drop(tracked),
            Err(_) => tracked.settle(),
        }
        let _ = reply.send(committed);
    });

    response
        .in_span(hold.span())
        .await
        .unwrap_or_else(|| Err(unknown(&hold, "the Tokio runtime was shut down")))
}

pub(crate) fn spawn_work(tracked: Arc<TrackedWork>, work: impl Future<Output = ()> + Send + 'static) {
    tracked.owe(Commit::Confirmed);
    tokio::spawn(boxed(async move {
        work.await;
        tracked.settle();
    }));
}

async fn run<DB: Database>(
    mut transaction: Box<OwnTransaction<DB>>,
    reply: oneshot::Sender<Result<(), Error>>,
) {
    let hold = transaction.hold().clone();
    let needed = hold.under_commit();
    // This future completes when one of the locks is lost or times out. It limits both the check
    // before COMMIT and the COMMIT itself.
    let mut lapse = pin!(lapse(&needed));

    let error = match check(&mut transaction, &needed, lapse.as_mut()).await {
        Ok(()) => match send_commit(&mut transaction, lapse).await {
            Ok(()) => {
                let reusable = transaction.conclude();
                let _ = reply.send(Ok(()));
                if reusable {
                    transaction.give_back().await;
                }
                return;
            }
            Err(Failed::Known(error)) => error,
            Err(Failed::Cut(source)) => {
                let _ = reply.send(unanswered(transaction, source).await);
                return;
            }
        },
        Err(Failed::Known(error)) => error,
        Err(Failed::Cut(source)) => {
            if !transaction.confirm_conflict(&*source).await {
                let _ = reply.send(Err(unchecked(transaction, source).await));
                return;
            }
            not_committed(&hold, source)
        }
    };

    let is_undone = rollback::roll_back(transaction).await;
    let _ = reply.send(Err(after_rollback(&hold, error, is_undone)));
}

/// Sends COMMIT, and waits for the reply until the grace period after `lapse` has passed.
async fn send_commit<DB: Database>(
    transaction: &mut OwnTransaction<DB>,
    lapse: impl Future<Output = ()>,
) -> Result<(), Failed> {
    let hold = transaction.hold().clone();
    let grace = transaction.grace();
    let work = transaction.work.upgrade();
    let connection = transaction.connection().map_err(Failed::Known)?;

    if let Some(work) = &work {
        work.owe(Commit::Sent);
    }

    tokio::select! {
        biased;
        response = DB::TransactionManager::commit(connection) => match response {
            Ok(()) => Ok(()),
            Err(error) if DB::is_refusal(&error) => {
                // Settle now, because the runtime may end during the rollback that follows.
                if let Some(work) = &work {
                    work.settle();
                }
                Err(Failed::Known(failed_commit(&hold, error.into())))
            }
            Err(error) => Err(Failed::Cut(error.into())),
        },
        () = async { lapse.await; tokio::time::sleep(grace).await } => Err(Failed::Cut(TOO_LATE.into())),
    }
}

/// Builds the error for a COMMIT that was sent, and is known not to have taken effect.
fn failed_commit(hold: &Hold, source: Source) -> Error {
    Error::not_committed(hold.path().clone(), Cause::failed_commit(source))
}

const TOO_LATE: &str = "the database did not answer in time";

/// Returns the result of a COMMIT that got no conclusive reply.
///
/// This consumes the transaction. While that exists, the lock's timeout is suspended for the
/// commit, so the caller must not resume before it is dropped.
async fn unanswered<DB: Database>(
    mut transaction: Box<OwnTransaction<DB>>,
    source: Source,
) -> Result<(), Error> {
    let hold = transaction.hold().clone();
    let running = transaction.running().clone();
    if let Some(claim) = &transaction.claim {
        replication::require_proof(&running, &claim.once);
    }

    let outcome = close_and_look_up(&mut transaction).await;
    let is_committed = outcome == Some(CommitOutcome::Committed);
    let proof = if is_committed { replication::confirm_commit(&running).await } else { Ok(()) };
    if outcome.is_some() {
        transaction.conclude();
    }

    match outcome {
        Some(CommitOutcome::Committed) => {
            proof.map_err(|reason| unknown(&hold, format!("{source}; {reason}")))
        }
        Some(CommitOutcome::NotCommitted) => {
            running.mark_severed();
            Err(failed_commit(&hold, source))
        }
        Some(CommitOutcome::MaybePartial | CommitOutcome::Unknown) | None => Err(unknown(&hold, source)),
    }
}

/// Returns the error for a transaction whose check got no conclusive reply. zklock has not sent
/// COMMIT, so the only question is whether the body has committed something.
async fn unchecked<DB: Database>(mut transaction: Box<OwnTransaction<DB>>, source: Source) -> Error {
    let hold = transaction.hold().clone();
    let running = transaction.running().clone();
    let is_counted = transaction.is_counted();
    let has_key = transaction.claim.is_some();

    let outcome = close_and_look_up(&mut transaction).await;
    if outcome.is_some() {
        transaction.conclude();
    }
    if outcome.is_some_and(|outcome| outcome != CommitOutcome::Committed) {
        running.mark_severed();
    }

    match outcome {
        // Only the body can have committed the transaction, or made sqlx roll it back.
        _ if outcome == Some(CommitOutcome::Committed) || !is_counted => ended(&hold, source),
        // The transaction was rolled back, and this database never continues outside a transaction
        // by itself. zklock cannot see whether the body has ended it, as `Error::NotCommitted` documents.
        Some(CommitOutcome::NotCommitted) if !DB::ENDS_SILENTLY => not_committed(&hold, source),
        // The rollback is not proven. A call with a key can still be repeated, because a commit by
        // the body would have included the key's record.
        Some(CommitOutcome::NotCommitted | CommitOutcome::Unknown) | None if has_key => {
            not_committed(&hold, source).with_possible_commits()
        }
        _ => interrupted(&hold, source),
    }
}

/// Closes the connection, so that the outcome depends only on what the server has already received,
/// and then looks the outcome up.
async fn close_and_look_up<DB: Database>(transaction: &mut OwnTransaction<DB>) -> Option<CommitOutcome> {
    transaction.cut();
    lost_commit::resolve(transaction.running()).await
}

/// The reason why the check or the COMMIT did not succeed.
enum Failed {
    /// zklock has not committed, and can roll back on the same connection.
    Known(Error),
    /// The reply is missing or proves nothing, so the state of the transaction is unknown.
    Cut(Source),
}

/// Checks that COMMIT may be sent: the open transaction is still the one that zklock began, and
/// every lock in `needs` is still held.
async fn check<DB: Database>(
    transaction: &mut OwnTransaction<DB>,
    needs: &[Arc<Hold>],
    lapse: impl Future<Output = ()>,
) -> Result<(), Failed> {
    let hold = transaction.hold().clone();
    let running = transaction.running().clone();
    let pending_result = transaction.claim.as_mut().and_then(Claim::pending_result);
    let connection = transaction.connection().map_err(Failed::Known)?;

    // This releases the guard savepoint, and not the lock.
    let released =
        release::<DB>(connection, &running.identity, &hold, remaining(needs), pending_result.as_ref());
    let checked = tokio::select! {
        biased;
        checked = released => checked,
        () = lapse => Err(Failed::Cut(TOO_LATE.into())),
    };

    match checked {
        Ok(_) => transaction.enter(Phase::Certain),
        // The transaction ended early, so some writes may have been committed. Return this error
        // before checking the locks, because an error about a lost lock would hide it.
        Err(Failed::Known(error @ Error::TransactionEnded { .. })) => return Err(Failed::Known(error)),
        Err(_) => {}
    }

    // As the last step before COMMIT, check against the clock that all locks are still valid. The
    // process may have been paused for any length of time, and must not commit with an expired
    // lock.
    if let Some(error) = loss(needs) {
        return Err(Failed::Known(error));
    }
    checked?.map_err(Failed::Known)?;

    if running.has_lost_savepoint() {
        let reason = "the body of a joined call removed that call's savepoint, so zklock could not undo its writes; do \
                      not roll back to or release a savepoint of the caller";
        return Err(Failed::Known(not_committed(&hold, reason).permanent()));
    }
    Ok(())
}

/// Releases the savepoint that was set after BEGIN, which proves that zklock's transaction is still
/// open. If the call has an idempotency key, this also stores the function's return value,
/// `pending_result`.
///
/// The outer `Result` is `Ok` if the savepoint still existed. The inner one says whether the
/// transaction may commit.
async fn release<DB: Database>(
    connection: &mut DB::Connection,
    identity: &DB::Identity,
    hold: &Hold,
    remaining: Option<Duration>,
    pending_result: Option<&PendingResult>,
) -> Result<Result<(), Error>, Failed> {
    if !DB::UNDOES_ALL && DB::TransactionManager::get_transaction_depth(connection) > 1 {
        // A broken connection also leaves the nested transaction of a `Transaction` parameter open.
        connection.ping().await.map_err(|error| Failed::Cut(error.into()))?;
        // The user's function left a nested transaction open, so the call must fail. Keep the
        // savepoint that was set after BEGIN. Rolling back to it later reveals whether the function
        // wrote to non-transactional tables.
        return Err(Failed::Known(not_committed(hold, IgnoredFailure::Depth)));
    }

    let stored = loop {
        let error = match DB::release_guard(connection, identity, remaining, pending_result).await {
            Ok(stored) => break stored,
            Err(error) if is_stale_reply(&error, GUARD) => continue,
            // PostgreSQL has released the savepoint, and then found no guard cursor.
            Err(error) if pg::is(&error, &[pg::UNKNOWN_CURSOR]) && error.to_string().contains(GUARD) => {
                let reason = "the body closed the cursor `zklock_guard`; close cursors by name, and not with `CLOSE ALL`";
                return Ok(Err(not_committed(hold, reason).permanent()));
            }
            Err(error) => error,
        };

        // A cancellation can arrive just after the server has released the savepoint. A missing
        // savepoint therefore counts against the body only if the release cannot have run. SQLite
        // reports no error after a release.
        let has_not_run =
            symptoms::is_no_savepoint(&error, GUARD) || is_after_failure(&error) || DB::IN_PROCESS;
        return match probe_savepoint::<DB>(connection, GUARD, Some(&error)).await {
            SavepointState::Intact if is_after_failure(&error) => {
                Ok(Err(undone::<DB>(connection, hold, IgnoredFailure::Error(error)).await))
            }
            // zklock's own statement has failed, so its error decides whether a retry can help.
            SavepointState::Intact => Ok(Err(undone::<DB>(connection, hold, error).await)),
            // `conflict` has replaced the transaction with a read-only one.
            SavepointState::Gone if DB::ENDS_ON_CONFLICT && is_read_only_transaction(&error) => {
                Err(Failed::Known(ended(hold, "the database rolled it back during a nested call")))
            }
            SavepointState::Gone if has_not_run => Err(Failed::Known(ended(hold, error))),
            SavepointState::Gone | SavepointState::Unknown => Err(Failed::Cut(error.into())),
        };
    };

    // sqlx has now run all queued rollbacks, so its count of nested transactions is accurate.
    // Exactly one transaction must be open. With more, sqlx's `commit` would only release a
    // savepoint, and with none it would do nothing. Both cases would look like success.
    // See `commit_ansi_transaction_sql` in sqlx-core 0.9.1, and each driver's `commit`.
    // `a_leaked_nested_transaction_prevents_the_commit` in `transaction/tests/ended.rs` tests the
    // first case.
    Ok(match DB::TransactionManager::get_transaction_depth(connection) {
        1 => stored.map_err(|error| not_stored(hold, error)),
        _ => Err(not_committed(hold, IgnoredFailure::Depth)),
    })
}

/// Returns the time until the earliest deadline of `holds`, or `None` if none has a deadline.
fn remaining(holds: &[Arc<Hold>]) -> Option<Duration> {
    holds.iter().filter_map(|hold| hold.remaining()).min()
}

fn earliest(holds: &[Arc<Hold>]) -> Tick {
    holds.iter().map(|hold| hold.deadline()).min().unwrap_or(Tick::NEVER)
}

/// Returns the error for the first of `holds` that has been lost or has passed its deadline.
fn loss(holds: &[Arc<Hold>]) -> Option<Error> {
    holds.iter().find_map(|hold| hold.loss().map(|reason| hold.error(reason)))
}

/// Completes when one of the locks in `holds` is lost or times out. This function has to poll,
/// because a lock sends no such notification while its transaction is committing.
async fn lapse(holds: &[Arc<Hold>]) {
    const POLL_INTERVAL: Duration = Duration::from_millis(500);
    while loss(holds).is_none() {
        let deadline = remaining(holds).unwrap_or(POLL_INTERVAL);
        tokio::time::sleep(deadline.clamp(Duration::from_millis(1), POLL_INTERVAL)).await;
    }
}

fn unknown(hold: &Hold, source: impl Into<Source>) -> Error {
    Error::commit_unknown(hold.path().clone(), Cause::new(source))
}
