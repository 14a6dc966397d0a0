use std::{fmt, future::Future, pin::pin, sync::Arc, time::Duration};

use sqlx_core::transaction::TransactionManager;
use tokio::sync::oneshot;

use super::{
    database::{Database, GUARD, Verdict},
    once::{Claim, Ending},
    resolve,
    session::{self, Phase, Session},
    standing::{Standing, is_late, standing},
    unbroken::Unbroken,
};
use crate::{
    background::{clock::Tick, thread::Background},
    error::{Cause, Error, LostReason},
    hold::Hold,
};

/// Waits until the connections to the lock servers are back: no COMMIT starts before. Like a body that has more to do, it
/// outlasts a short disconnect, and is stopped when a lock that the COMMIT needs is lost. Cancel-safe.
pub(crate) async fn reconnected(hold: &Arc<Hold>, background: &Background) -> Result<(), Error> {
    let needed = hold.under_commit();
    if let Some(error) = loss(&needed) {
        return Err(error);
    }
    tracing::warn!(
        target: "zklock", path = %hold.path(),
        "disconnected from the lock server: the COMMIT waits until it is back, for as long as the lock is held"
    );
    while needed.iter().any(|hold| hold.is_disconnected()) {
        // Not past a limit: the database ends the transaction by itself soon after that.
        let limit = earliest(&needed);
        background.sleep_until(limit.min(background.clock().now() + RECONNECTED)).await;
        let loss = needed.iter().find_map(|hold| Some((hold, hold.loss()?)));
        if let Some((hold, reason)) = loss {
            // The body has kept within the limit.
            let is_late = reason == LostReason::Overrun;
            return Err(hold.error(if is_late { LostReason::Disconnected } else { reason }));
        }
    }
    Ok(())
}

/// How often it is looked whether a connection is back.
const RECONNECTED: Duration = Duration::from_millis(5);

/// Commits, and goes on with that when the caller goes away: from the moment that COMMIT is sent, only its answer
/// counts.
pub(crate) async fn commit<DB: Database>(session: Box<Session<DB>>) -> Result<(), Error> {
    let hold = session.hold().clone();
    if let Err(reason) = hold.start_commit() {
        let undone = session::roll_back(session).await;
        return Err(hold.error(reason).with_rolled_back(undone));
    }
    let runtime = session.handle().clone();
    let answer = Unbroken::new(runtime, |reply| run(session, reply)).await;
    answer.unwrap_or_else(|| Err(unknown(&hold, "the Tokio runtime was shut down")))
}

async fn run<DB: Database>(mut session: Box<Session<DB>>, reply: oneshot::Sender<Result<(), Error>>) {
    let hold = session.hold().clone();
    let needed = hold.under_commit();
    // One timer for both.
    let mut lapse = pin!(lapse(&needed));
    match check(&mut session, &needed, lapse.as_mut()).await {
        Ok(()) => {}
        Err(Failed::Known(error)) => {
            let undone = session::roll_back(session).await;
            let _ = reply.send(Err(after_rollback::<DB>(error, undone)));
            return;
        }
        Err(Failed::Cut(source)) => {
            // At depth zero the driver has rolled back the whole, as it does when a BEGIN inside is cut off: what the body
            // wrote after that took effect by itself.
            let is_counted = session
                .connection()
                .is_ok_and(|connection| DB::TransactionManager::get_transaction_depth(connection) > 0);
            session.cut();
            let verdict = resolve::resolve(session.running()).await;
            let error = match verdict {
                // Undone as a whole, and nothing can have followed it.
                Some(Verdict::NotCommitted) if is_counted && !DB::ENDS_SILENTLY => {
                    not_committed(&hold, source)
                }
                _ => ended(&hold, source),
            };
            if verdict.is_some() {
                session.conclude();
            }
            // First: this COMMIT must not keep from being stopped what the caller goes on with.
            drop(session);
            let _ = reply.send(Err(error));
            return;
        }
    }
    let grace = session.grace();
    let connection = match session.connection() {
        Ok(connection) => connection,
        Err(error) => {
            let _ = reply.send(Err(error));
            return;
        }
    };
    let answer = tokio::select! {
        biased;
        answer = DB::TransactionManager::commit(connection) => answer.map_err(Cut::Failed),
        () = async { lapse.await; tokio::time::sleep(grace).await } => Err(Cut::Late),
    };
    match answer {
        Ok(()) => {
            let reusable = session.conclude();
            let _ = reply.send(Ok(()));
            if reusable {
                session.give_back().await;
            }
        }
        Err(Cut::Failed(error)) if DB::is_refusal(&error) => {
            let undone = session::roll_back(session).await;
            let _ = reply.send(Err(after_rollback::<DB>(not_committed(&hold, error), undone)));
        }
        Err(cut) => {
            let source = match cut {
                Cut::Failed(error) => Cause::new(error),
                Cut::Late => Cause::new("the database did not answer in time"),
            };
            // No further byte goes to the server: what it has decides.
            session.cut();
            let verdict = resolve::resolve(session.running()).await;
            let path = hold.path().clone();
            let outcome = match verdict {
                Some(Verdict::Committed) => Ok(()),
                Some(Verdict::NotCommitted) => Err(Error::NotCommitted { path, rolled_back: true, source }),
                Some(Verdict::Unknown) | None => Err(Error::CommitUnknown { path, source }),
            };
            if verdict.is_some() {
                session.conclude();
            }
            drop(session);
            let _ = reply.send(outcome);
        }
    }
}

enum Cut {
    Failed(sqlx::Error),
    Late,
}

/// Why COMMIT is not sent.
enum Failed {
    Known(Error),
    /// The link, or the time, ended before it was known what the transaction had come to.
    Cut(Box<dyn std::error::Error + Send + Sync>),
}

/// Whether COMMIT may be sent: the transaction is the one that was begun, and each lock is held that it `needs`.
async fn check<DB: Database>(
    session: &mut Session<DB>,
    needs: &[Arc<Hold>],
    lapse: impl Future<Output = ()>,
) -> Result<(), Failed> {
    let hold = session.hold().clone();
    let ending = session.claim.as_mut().and_then(Claim::ending);
    let connection = session.connection().map_err(Failed::Known)?;
    let checked = tokio::select! {
        biased;
        checked = release::<DB>(connection, &hold, remaining(needs), ending.as_ref()) => checked,
        () = lapse => Err(Failed::Cut("the database did not answer in time".into())),
    };
    match checked {
        Ok(_) => session.enter(Phase::Certain),
        // What may stand must be told, whatever became of the lock.
        Err(Failed::Known(error @ Error::TransactionEnded { .. })) => return Err(Failed::Known(error)),
        Err(_) => {}
    }
    // Right before COMMIT, by the clock: the process may have been stopped for any time, and must then write no
    // further.
    if let Some(error) = loss(needs) {
        return Err(Failed::Known(error));
    }
    checked?.map_err(|error| Failed::Known(not_committed(&hold, error)))
}

/// The inner result tells whether `ending` was noted.
async fn release<DB: Database>(
    connection: &mut DB::Connection,
    hold: &Hold,
    remaining: Option<Duration>,
    ending: Option<&Ending>,
) -> Result<sqlx::Result<()>, Failed> {
    if !DB::UNDOES_ALL && DB::TransactionManager::get_transaction_depth(connection) > 1 {
        // The rollback needs our savepoint to find out whether tables keep something.
        return Err(Failed::Known(not_committed(hold, Swallowed::Depth)));
    }
    let noted = loop {
        let released = match ending {
            Some(ending) => DB::release_guard_and_note(connection, remaining, ending).await,
            None => DB::release_guard(connection, remaining).await.map(Ok),
        };
        let error = match released {
            Ok(noted) => break noted,
            Err(error) if is_late::<DB>(&error, GUARD) => continue,
            Err(error) => error,
        };
        return Err(match standing::<DB>(connection, GUARD, Some(&error)).await {
            Standing::Intact => Failed::Known(undone::<DB>(connection, hold, Swallowed::Error(error)).await),
            Standing::Gone => Failed::Known(ended(hold, error)),
            Standing::Unknown => Failed::Cut(error.into()),
        });
    };
    // Only now has the driver seen to all that it was told before. At any other depth COMMIT would be a mere
    // RELEASE, or nothing at all, and the driver would call it a success.
    match DB::TransactionManager::get_transaction_depth(connection) {
        1 => Ok(noted),
        _ => Err(Failed::Known(not_committed(hold, Swallowed::Depth))),
    }
}

/// The time until the earliest deadline, if there is one.
fn remaining(holds: &[Arc<Hold>]) -> Option<Duration> {
    holds.iter().filter_map(|hold| hold.remaining()).min()
}

fn earliest(holds: &[Arc<Hold>]) -> Tick {
    holds.iter().map(|hold| hold.deadline()).min().unwrap_or(Tick::NEVER)
}

/// What to tell when one of the locks is not ours any more, by what the clocks say.
fn loss(holds: &[Arc<Hold>]) -> Option<Error> {
    holds.iter().find_map(|hold| hold.loss().map(|reason| hold.error(reason)))
}

/// Resolves when one of the locks is not ours any more. Nobody tells, since nobody can take a hold that commits.
async fn lapse(holds: &[Arc<Hold>]) {
    const LOOK: Duration = Duration::from_millis(500);
    while loss(holds).is_none() {
        let deadline = remaining(holds).unwrap_or(LOOK);
        tokio::time::sleep(deadline.clamp(Duration::from_millis(1), LOOK)).await;
    }
}

pub(crate) fn not_committed(
    hold: &Hold,
    source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> Error {
    Error::NotCommitted { path: hold.path().clone(), rolled_back: true, source: Cause::new(source) }
}

/// Adds to an error what the rollback has shown. Where tables may be without transactions, not to commit is not enough.
pub(crate) fn after_rollback<DB: Database>(error: Error, is_undone: bool) -> Error {
    if is_undone || DB::UNDOES_ALL { error.with_rolled_back(is_undone) } else { error.with_more_standing() }
}

/// As [`not_committed`], right after a rollback to where the body began: with what that says has been left.
pub(crate) async fn undone<DB: Database>(
    connection: &mut DB::Connection,
    hold: &Hold,
    source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> Error {
    let error = not_committed(hold, source);
    match DB::has_undone_all(connection).await {
        Ok(true) => error,
        Ok(false) | Err(_) => error.with_more_standing(),
    }
}

pub(crate) fn ended(hold: &Hold, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::TransactionEnded { path: hold.path().clone(), source: Cause::new(source) }
}

fn unknown(hold: &Hold, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::CommitUnknown { path: hold.path().clone(), source: Cause::new(source) }
}

/// A body that returned as if all was well, in a transaction of which that is not true.
#[derive(Debug)]
pub(crate) enum Swallowed {
    Error(sqlx::Error),
    Depth,
}

impl fmt::Display for Swallowed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Error(error) => write!(
                f,
                "a statement failed, its error was not passed on, and the database refuses what follows ({error})"
            ),
            Self::Depth => f.write_str("a transaction begun inside of it was neither committed nor dropped"),
        }
    }
}

impl std::error::Error for Swallowed {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Error(error) => Some(error),
            Self::Depth => None,
        }
    }
}
