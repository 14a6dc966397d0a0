use std::{future::Future, sync::Arc, time::Duration};

use sqlx::{ColumnIndex, Decode, Type};

use super::{Once, running::Running};
use crate::{
    error::Error,
    hold::Hold,
    transaction::{
        connection_id,
        database::{Database, Driver},
        fence::Row,
    },
};

/// What each database does in its own way to keep the records. Errors are the driver's own, for the caller to judge. `table`
/// is the name of their table, with its schema where there are schemas.
pub trait Records: Driver {
    /// The SQL that creates their table.
    const ONCE_TABLE: &'static str;

    /// Whether DDL in a body commits what came before it. A record may then stand though its call did not come to its end, so
    /// that the end is noted even where there is no answer to keep.
    const COMMITS_BY_DDL: bool = false;

    /// The first statement of a transaction: raises the fence row, if there is one, and inserts the record. Waits for whoever
    /// has inserted the same one and is not done.
    fn claim(
        connection: &mut Self::Connection,
        mark: Option<&Self::Mark>,
        row: Option<&Row>,
        table: &str,
        once: &Once,
    ) -> impl Future<Output = sqlx::Result<Claimed>> + Send;

    /// The record that is there, as it was committed last, whatever the transaction's snapshot shows.
    fn recall(
        connection: &mut Self::Connection,
        table: &str,
        once: &Once,
    ) -> impl Future<Output = sqlx::Result<Option<Record>>> + Send;

    /// Adds the answer to the record. Where the transaction has ended or failed before, it says nothing, and replaces no
    /// other call's answer: the check before COMMIT finds out more.
    fn note(
        connection: &mut Self::Connection,
        table: &str,
        once: &Once,
        answer: &str,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// [`release_guard`](Driver::release_guard), and the answer noted only if that succeeds. The inner result is that of the note.
    /// For transactions of our own where DDL commits.
    fn release_guard_and_note(
        connection: &mut Self::Connection,
        remaining: Option<Duration>,
        ending: &Ending,
    ) -> impl Future<Output = sqlx::Result<sqlx::Result<()>>> + Send {
        async move {
            Self::release_guard(&mut *connection, remaining).await?;
            Ok(Self::note(connection, &ending.table, &ending.once, &ending.answer).await)
        }
    }

    /// Deletes the record if its time is over.
    fn expire(
        connection: &mut Self::Connection,
        table: &str,
        once: &Once,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Deletes some of the records whose time is over, and none that is in use. Returns how many.
    fn clean_up_records(
        connection: &mut Self::Connection,
        table: &str,
    ) -> impl Future<Output = sqlx::Result<u64>> + Send;

    /// Creates their table where it is missing.
    fn create_once_table(
        connection: &mut Self::Connection,
        table: &str,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Whether it is the table of the records that is missing.
    fn is_missing_once_table(error: &sqlx::Error) -> bool;
}

/// What became of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claimed {
    /// The fence row is not to be raised by us; nothing was claimed.
    Refused,
    /// The body is to run.
    First,
    /// Somebody was here before.
    Repeat,
}

/// What an earlier call has left.
#[derive(Debug)]
pub struct Record {
    pub(crate) function: String,
    pub(crate) parameters: Option<String>,
    pub(crate) path: String,
    pub(crate) answer: Option<String>,
    /// It has been kept for as long as it was to be.
    pub(crate) is_over: bool,
}

impl Record {
    /// The columns `function_name, parameters, path, answer`, and whether its time is over.
    pub(crate) fn read<R>(row: &R) -> sqlx::Result<Self>
    where
        R: sqlx::Row,
        usize: ColumnIndex<R>,
        String: for<'r> Decode<'r, R::Database> + Type<R::Database>,
        bool: for<'r> Decode<'r, R::Database> + Type<R::Database>,
    {
        Ok(Self {
            function: row.try_get(0)?,
            parameters: row.try_get(1)?,
            path: row.try_get(2)?,
            answer: row.try_get(3)?,
            is_over: row.try_get(4)?,
        })
    }
}

/// The part that `once` has in a transaction.
#[derive(Debug)]
pub(crate) struct Claim {
    pub(crate) once: Arc<Once>,
    /// Where its record is.
    pub(crate) table: Arc<str>,
    pub(crate) state: State,
}

impl Claim {
    /// Of the call that has inserted the record.
    pub(crate) fn first<DB: Database>(
        connection: &DB::Connection,
        table: &Arc<str>,
        once: &Arc<Once>,
    ) -> Self {
        let running = Running::new(connection_id::<DB>(connection), once.clone());
        Self { once: once.clone(), table: table.clone(), state: State::Runs { _running: running } }
    }

    /// What is still to be noted.
    pub(crate) fn ending(&mut self) -> Option<Ending> {
        let State::Ends(answer) = &mut self.state else { return None };
        Some(Ending { once: self.once.clone(), table: self.table.clone(), answer: std::mem::take(answer) })
    }
}

/// An answer on its way to its record.
#[derive(Debug)]
pub struct Ending {
    pub(crate) once: Arc<Once>,
    pub(crate) table: Arc<str>,
    pub(crate) answer: String,
}

#[derive(Debug)]
pub(crate) enum State {
    /// The first call: its body is to run, runs, or has come to no answer.
    Runs { _running: Running },
    /// A repeat, with what the first call has left.
    Repeats(Record),
    /// A call inside of the one that has claimed the key.
    Nested,
    /// The first call has this answer, which the step before COMMIT is to note.
    Ends(String),
    /// The answer is noted, or given.
    Over,
}

/// Raises the fence row and claims the key. `None` when the row is not to be raised by us.
pub(crate) async fn claim<DB: Database>(
    connection: &mut DB::Connection,
    mut mark: Option<&DB::Mark>,
    mut row: Option<&Row>,
    table: &Arc<str>,
    once: &Arc<Once>,
) -> sqlx::Result<Option<Claim>> {
    let on = connection_id::<DB>(connection);
    for _ in 0..TRIES {
        let claimed = DB::claim(connection, mark, row, table, once).await?;
        let state = match claimed {
            // Behind a newer holder who has done it, an answer is still one.
            Claimed::Refused => match DB::recall(connection, table, once).await? {
                Some(record) if !record.is_over => State::Repeats(record),
                _ => return Ok(None),
            },
            Claimed::First => return Ok(Some(Claim::first::<DB>(connection, table, once))),
            Claimed::Repeat if Running::is_around(on, once) => State::Nested,
            Claimed::Repeat => match DB::recall(connection, table, once).await? {
                Some(record) if !record.is_over => State::Repeats(record),
                // Deleted since, or to be deleted: the next claim finds the key free, or somebody else's.
                record => {
                    if record.is_some() {
                        DB::expire(connection, table, once).await?;
                    }
                    // These have been seen to.
                    (mark, row) = (None, None);
                    continue;
                }
            },
        };
        return Ok(Some(Claim { once: once.clone(), table: table.clone(), state }));
    }
    Err(sqlx::Error::RowNotFound)
}

/// For a record that is deleted again and again.
const TRIES: u32 = 8;

pub(crate) fn no_table<DB: Database>(hold: &Hold, why: Option<&sqlx::Error>) -> Error {
    let why = why.map(|error| format!(" and may not be created ({error})")).unwrap_or_default();
    Error::Config {
        reason: format!(
            "the table `zklock_once` is missing{why}, so the call under lock \"{}\" that is to happen once was not begun; \
             create it once with: {}",
            hold.path(),
            DB::ONCE_TABLE
        ),
    }
}
