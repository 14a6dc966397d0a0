//! Checks and prepares the transaction's database: the lock tables, the function, the other tables and the owner of
//! the fence table.

use std::time::Instant;

use super::{Locking, SETUP_TIME};
use crate::{
    background::clock::Tick,
    boxed::boxed,
    call::{acquire::LockRequest, route, until_commit::Purpose},
    error::Error,
    token::Ensemble,
    transaction::{
        until_commit::{
            Survey,
            install::{InstallOutcome, has_once_table_vanished, install},
            lock_tables, owner,
        },
        vanished_table,
    },
};

impl Locking<'_> {
    /// Reads the state of the transaction, and creates the function and the tables if they are missing.
    pub(super) async fn survey(&mut self) -> Result<Survey, Error> {
        let LockRequest { locks, paths, .. } = self.request;
        let needs_once = self.purpose == Purpose::BodyWithKey;
        let until = self.until.max(self.asked + SETUP_TIME);
        let began = Instant::now();
        let mut survey = self.read_survey().await?;
        if !locks.databases().until_commit().knows_lock_tables(&survey) {
            boxed(self.find_lock_tables(&survey, until)).await?;
            survey = self.read_survey().await?;
        }

        if survey.has_snapshot {
            return Err(Error::config(format!(
                "lock \"{}\" is taken inside a transaction above READ COMMITTED, whose snapshot may be older than the \
                 lock. To fix this, begin the transaction at READ COMMITTED, or let a `transactional` function with \
                 this path begin it",
                paths.first()
            )));
        }

        if let Some(function) = survey.misled_function(self.tx).await.map_err(|error| self.failed(error))? {
            return Err(Error::config(format!(
                "the application's transaction cannot hold lock \"{}\", because the function {function} has a `search_path` that \
                 does not lead to the transaction's `zklock_fence`. The function runs with its caller's rights, and \
                 needs no search path of its own; run `ALTER FUNCTION {function} RESET search_path` as its owner",
                paths.first()
            )));
        }

        if needs_once {
            locks.databases().until_commit().check_once_table(&survey, began, paths.first())?;
        }
        if needs_once && !survey.is_installed {
            let has_vanished = boxed(has_once_table_vanished(self.tx, locks.databases())).await;
            if has_vanished.map_err(|error| self.failed(error))? {
                return Err(vanished_table(paths.first()));
            }
        }

        if survey.is_installed {
            return Ok(survey);
        }

        let ensemble = locks.store().ensemble(until).await?;
        loop {
            let installed = install(self.tx, locks.databases(), &survey, ensemble, needs_once).await;
            match installed.map_err(|error| self.failed(error))? {
                InstallOutcome::Done => return self.read_survey().await,
                InstallOutcome::Busy if locks.clock().now() < until => {}
                InstallOutcome::Busy => {
                    let holder = "a transaction that is creating zklock's tables".to_owned();
                    return Err(self.busy(paths.first().clone(), Some(holder)));
                }
                InstallOutcome::Refused(reason) => {
                    return Err(Error::config(format!(
                        "a function or a table that the application's transaction needs for lock \"{}\" is missing and cannot \
                         be created ({reason}); run the SQL of `zklock::until_commit_function_sql`, \
                         `fence_table_sql` and `once_table_sql` in a migration",
                        paths.first()
                    )));
                }
            }
        }
    }

    async fn read_survey(&mut self) -> Result<Survey, Error> {
        let context = self.request.locks.databases().until_commit();
        let survey = Survey::read(self.tx, context, self.purpose == Purpose::BodyWithKey).await;
        survey.map_err(|error| self.failed(error))
    }

    /// Fails unless the transaction can read the tables of the lock store.
    async fn find_lock_tables(&mut self, survey: &Survey, until: Tick) -> Result<(), Error> {
        let locks = &self.request.locks;
        let ensemble = locks.store().ensemble(until).await?;
        let found = lock_tables::find(self.tx, locks.databases().until_commit(), survey, ensemble).await;
        if found.map_err(|error| self.failed(error))? {
            return Ok(());
        }

        let reason = "the locks are not stored in that transaction's database, or its role may not read \
                      `zklock_server` and `zklock_session`";
        Err(route::foreign_transaction(self.request, reason))
    }

    /// Fails if the transaction's fence table belongs to another lock store.
    pub(super) async fn claim_table(&mut self, survey: &Survey, ensemble: Ensemble) -> Result<(), Error> {
        let LockRequest { locks, paths, .. } = self.request;
        let claimed = boxed(owner::claim_table(self.tx, locks.databases(), survey, ensemble)).await;
        claimed.map_err(|error| self.failed(error))?.map_err(|foreign| foreign.to_error(paths.first()))
    }
}
