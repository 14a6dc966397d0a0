//! Whether a transaction is still the one that a savepoint of ours was set in.

use super::database::Database;

/// Whether this answers the rollback of somebody who was dropped while a savepoint of the driver's was released, and not
/// what was just asked about `savepoint`, which has not been sent yet.
pub(super) fn is_late<DB: Database>(error: &sqlx::Error, savepoint: &str) -> bool {
    DB::is_no_savepoint(error, "") && !DB::is_no_savepoint(error, savepoint)
}

/// Whether a transaction is still the one that `savepoint` was set in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It is, and what was done after the savepoint is undone.
    Intact,
    /// It has ended.
    Gone,
    Unknown,
}

/// Asked after `error`. A transaction that has failed refuses everything but to return to a savepoint of its own; in
/// another one that the body has begun since there is no such savepoint.
pub(crate) async fn standing<DB: Database>(
    connection: &mut DB::Connection,
    savepoint: &str,
    error: Option<&sqlx::Error>,
) -> Standing {
    match error {
        Some(error) if DB::is_no_savepoint(error, savepoint) => return Standing::Gone,
        None | Some(sqlx::Error::Database(_)) => {}
        Some(_) => return Standing::Unknown,
    }
    loop {
        return match DB::return_to(connection, savepoint).await {
            Ok(()) => Standing::Intact,
            Err(error) if is_late::<DB>(&error, savepoint) => continue,
            Err(error) if DB::is_no_savepoint(&error, savepoint) => Standing::Gone,
            Err(_) => Standing::Unknown,
        };
    }
}

/// As [`standing`], when nothing is known to have failed. A statement that was cut off answers first, with its own error
/// and in place of ours.
pub(crate) async fn returned<DB: Database>(connection: &mut DB::Connection, savepoint: &str) -> Standing {
    for _ in 0..2 {
        let standing = standing::<DB>(connection, savepoint, None).await;
        if standing != Standing::Unknown {
            return standing;
        }
    }
    standing::<DB>(connection, savepoint, None).await
}
