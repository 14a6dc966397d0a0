//! The checks just before the COMMIT of a transaction that has inner locks.

use std::sync::{Arc, Weak};

use super::{
    Detector,
    rows::Access,
    run_while_held,
    verdict::{CheckError, after_the_body, hidden_read, stale_read},
};
use crate::{
    boxed::outlined,
    error::Error,
    hold::{Certainty, Hold},
    observe::log,
    transaction::{
        driver::{
            Database,
            snapshots::{Dependency, Visibility},
        },
        tx::Tx,
    },
};

impl<DB: Database> Detector<'_, DB> {
    /// Returns an error if `tx`, whose own lock is `owner`, must not commit. `hidden` are the locks of the inner
    /// calls for which [`before_body`](Self::before_body) could not run.
    pub(crate) async fn before_commit(
        &self,
        tx: &mut Tx<'_, DB>,
        owner: &Arc<Hold>,
        hidden: Vec<(Arc<Hold>, Certainty)>,
    ) -> Result<(), Error> {
        if self.outer.may_read_stale_data() {
            outlined(self.check_hidden(tx, hidden)).await?;
        }
        if let Some(error) = outlined(tx.stale_read_error()).await {
            return Err(error);
        }
        if self.outer.inner_locks.deferred.lock().locks.is_empty() {
            return Ok(());
        }
        outlined(self.check_deferred(tx.connection()?, owner)).await
    }

    /// Checks the locks of inner calls that may have received the connection inside an argument. Returns an
    /// error if the transaction must not commit.
    ///
    /// The bodies have already run, and zklock cannot tell whether they read from the snapshot. So an
    /// outdated snapshot always fails the transaction.
    async fn check_hidden(
        &self,
        tx: &mut Tx<'_, DB>,
        mut holds: Vec<(Arc<Hold>, Certainty)>,
    ) -> Result<(), Error> {
        let Some((first, _)) = holds.first() else { return Ok(()) };

        // To record a lock is to write its token to its fence rows. At READ COMMITTED no snapshot can be
        // outdated, so try to record the unfenced locks in bulk. If that succeeds, only the fenced locks
        // need the loop below.
        let is_recorded = async {
            let connection = tx.connection()?;
            let locks: Vec<_> = holds.iter().map(|(hold, _)| hold).collect();
            outlined(self.create_rows(connection, &locks)).await?;
            let unfenced: Vec<_> = locks.into_iter().filter(|hold| !self.is_fenced(hold)).collect();
            outlined(self.record_all(connection, &unfenced)).await
        };
        if is_recorded.await.map_err(|error| after_the_body(first, error))? {
            holds.retain(|(hold, _)| self.is_fenced(hold));
        }

        for (hold, certainty) in holds {
            // If the server itself refuses lost updates, a wrong guess would cause more errors than it prevents.
            if certainty == Certainty::Guessed && !DB::OVERWRITES_NEWER_ROWS {
                continue;
            }

            let after_the_body = |error| after_the_body(&hold, error);
            let connection = tx.connection().map_err(after_the_body)?;
            // A joined call with an empty body advances the fence rows, and reports whether another holder
            // has committed since the snapshot.
            let visibility = if self.is_fenced(&hold) {
                outlined(self.run_empty_call(connection, &hold, Access::Write))
                    .await
                    .map_err(after_the_body)?
            } else {
                self.record_or_read(connection, &hold).await.map_err(|error| error.into_error(&hold))?
            };

            if let Visibility::Stale(since) = visibility {
                self.outer.inner_locks.stale_since.get_or_init(|| since);
                // This check also turns off the profiling that the comparison has turned on.
                drop(tx.stale_read_error().await);
                return Err(hidden_read(&hold, certainty));
            }
        }
        Ok(())
    }

    /// Checks and advances the rows of the deferred locks. Returns an error if the transaction, whose own lock is
    /// `owner`, must not commit.
    async fn check_deferred(&self, connection: &mut DB::Connection, owner: &Arc<Hold>) -> Result<(), Error> {
        // A joined call that has failed has also released its lock.
        let if_held = |hold: &Weak<Hold>| hold.upgrade().filter(|hold| hold.check().is_ok());
        let holds: Vec<_> = self.outer.inner_locks.deferred.lock().locks.iter().map(if_held).collect();

        let is_recorded = async {
            let locks: Vec<_> = holds.iter().flatten().collect();
            if outlined(self.record_all(connection, &locks)).await? {
                return Ok(true);
            }

            // The count must precede zklock's own SELECTs in the next steps.
            self.note_reads(connection, owner).await?;
            outlined(self.create_rows(connection, &locks)).await?;
            outlined(self.record_all(connection, &locks)).await
        };
        if is_recorded.await.map_err(|error| after_the_body(owner, error))? {
            return Ok(());
        }

        let deferred = std::mem::take(&mut *self.outer.inner_locks.deferred.lock());
        for (index, hold) in holds.into_iter().enumerate() {
            let Some(hold) = hold else { continue };
            let later = deferred.dependencies.iter().filter(|(_, granted)| index < **granted);
            let dependencies: Vec<_> = later.map(|(name, _)| name).collect();
            let checked =
                self.check_lock(connection, &hold, index < deferred.before_last_read, &dependencies);
            checked.await.map_err(|error| error.into_error(&hold))?;
        }
        Ok(())
    }

    /// Checks and advances the rows of one deferred lock. The other arguments describe the reads since its grant.
    async fn check_lock(
        &self,
        connection: &mut DB::Connection,
        hold: &Arc<Hold>,
        has_plain_read: bool,
        dependencies: &[&Dependency],
    ) -> Result<(), CheckError> {
        let visibility = if has_plain_read || !dependencies.is_empty() {
            self.record_or_read(connection, hold).await
        } else {
            self.record_holder(connection, hold).await.map(|_| Visibility::Current)
        };

        let error = match visibility {
            Ok(Visibility::Current) => return Ok(()),
            Ok(Visibility::Stale(_)) => stale_read(hold).into(),
            Err(CheckError::OpenWriter) => CheckError::OpenWriter,
            Err(error) => return Err(error),
        };

        if has_plain_read || run_while_held(hold, DB::may_use_snapshot(connection, dependencies)).await? {
            return Err(error);
        }
        if matches!(error, CheckError::OpenWriter) {
            log!(warn: path = %hold.path(), "an unfenced inner lock commits while an earlier holder's \
                transaction is open, so updates can be lost; fence every writer");
        }
        Ok(())
    }
}
