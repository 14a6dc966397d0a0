//! Provides the body's `#[tx]` parameter, as a connection or as a nested `sqlx::Transaction`.

use std::{borrow::Cow, mem::ManuallyDrop, sync::Arc};

use sqlx::Transaction;
use sqlx_core::transaction::TransactionManager;
use tokio::time::timeout;

use crate::{
    boxed::BoxFuture,
    error::{Cause, Error, code::is_interruption},
    hold::Hold,
    transaction::{
        driver::{Database, drain, innermost_savepoint},
        errors::{IgnoredFailure, Impossible, ended, not_committed},
        joined::recovery,
        limits,
        own::savepoint::{SavepointState, probe_savepoint, undone},
        patience::Patience,
        tx::Tx,
    },
};

/// A type that a `#[tx]` parameter can refer to: `PgConnection`, `Transaction<'_, Postgres>`, or
/// their MySQL and SQLite equivalents. The feature `sea-orm` adds `SeaOrmTx<'_, DB>`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the type behind `#[tx]`",
    label = "not a connection or transaction of a supported database",
    note = "write `#[tx] tx: &mut PgConnection` or `#[tx] tx: &mut Transaction<'_, Postgres>` (and the same for \
            MySQL and SQLite), and turn on the feature `postgres`, `mysql` or `sqlite`",
    note = "for SeaORM, write `#[tx] db: &mut SeaOrmTx<'_, Postgres>`, and also turn on the feature `sea-orm`",
    note = "in a function that is generic over `DB`, write `&mut Transaction<'_, DB>` with the bound \
            `DB: zklock::Database`, or `&mut SeaOrmTx<'_, DB>` with `DB: zklock::SeaOrmDatabase`",
    note = "if you wrote that already, the type comes from another sqlx version: zklock uses sqlx 0.9, \
            which it re-exports as `zklock::sqlx`"
)]
pub trait TxParam {
    /// The database of the connection or transaction.
    type Database: Database;
    /// The value that a call owns while its body runs, and from which the parameter is borrowed.
    type Slot<'t>: Send;
    /// The type that the body sees: `Self`, with the lifetime of the call.
    type Param<'t>: Send;

    /// Whether the parameter is a `sqlx::Transaction` that is nested in the call's transaction.
    #[doc(hidden)]
    const IS_NESTED: bool = false;

    /// Creates the value (the slot) from which the user's function borrows its parameter. `tx` is
    /// the call's open transaction.
    #[doc(hidden)]
    fn open<'t>(tx: &'t mut Tx<'_, Self::Database>) -> BoxFuture<'t, Result<Self::Slot<'t>, Error>>;

    /// Borrows the parameter for the user's function from `slot`, the value that `open` created.
    #[doc(hidden)]
    fn param<'s, 't>(slot: &'s mut Self::Slot<'t>) -> &'s mut Self::Param<'t>
    where
        't: 's;

    /// Disposes of `slot`, the value that `open` created, after the user's function has returned.
    /// `keep` says whether the function's writes are going to be committed.
    #[doc(hidden)]
    fn close(slot: Self::Slot<'_>, keep: bool) -> BoxFuture<'_, Result<(), Error>>;
}

/// The value from which a `#[tx]` parameter of type `&mut Transaction` is borrowed. It owns a
/// `sqlx::Transaction` that is nested in zklock's own transaction.
#[doc(hidden)]
#[derive(Debug)]
pub struct Nested<'t, DB: Database> {
    transaction: ManuallyDrop<Transaction<'t, DB>>,
    /// Whether dropping this value queues the rollback of `transaction`, as sqlx would. On InnoDB, that is normally
    /// left to the rollback of the call. It can take long, and after a conflict its error would hide the conflict.
    rolls_back_on_drop: bool,
    hold: Arc<Hold>,
    /// The name of the savepoint that zklock set before the user's function started. If a rollback
    /// to this savepoint succeeds after an error, zklock's transaction is still open.
    savepoint: Cow<'static, str>,
    /// Whether the connection belongs to an outer transaction, which keeps using it if this call is
    /// dropped.
    is_joined: bool,
    /// The time limits of the call's savepoint, or `None` if the call has its own transaction.
    patience: Option<Patience>,
}

#[diagnostic::do_not_recommend]
impl<DB: Database> TxParam for Transaction<'_, DB> {
    type Database = DB;
    /// The box keeps the future of the annotated function small.
    type Slot<'t> = Box<Nested<'t, DB>>;
    type Param<'t> = Transaction<'t, DB>;

    const IS_NESTED: bool = true;

    fn open<'t>(tx: &'t mut Tx<'_, DB>) -> BoxFuture<'t, Result<Self::Slot<'t>, Error>> {
        let Some(hold) = tx.hold().cloned() else {
            return Box::pin(std::future::ready(Err(Impossible::UsedAfterEnd.into())));
        };

        Box::pin(async move {
            let savepoint = tx.savepoint();
            let is_joined = tx.is_joined();
            let patience = tx.savepoint_patience();

            let transaction = if DB::IN_PROCESS {
                // On SQLite, do not cancel the nested BEGIN when the lock is lost. The statement
                // never waits for another transaction, and cancelling it would make sqlx roll back
                // the enclosing transaction too.
                tx.nested().await?
            } else {
                limits::while_held(&hold, tx.nested()).await??
            };

            match transaction {
                Ok(transaction) => Ok(Box::new(Nested {
                    transaction: ManuallyDrop::new(transaction),
                    rolls_back_on_drop: !DB::ENDS_ON_CONFLICT,
                    hold,
                    savepoint,
                    is_joined,
                    patience,
                })),
                Err(error) => Err(Error::database(hold.path().clone(), Cause::new(error))),
            }
        })
    }

    // The signature must use `Self::` types, as the trait does. With concrete types, the compiler
    // treats the lifetimes as late-bound and rejects the impl.
    fn param<'s, 't>(slot: &'s mut Self::Slot<'t>) -> &'s mut Self::Param<'t>
    where
        't: 's,
    {
        &mut slot.transaction
    }

    fn close(slot: Self::Slot<'_>, keep: bool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            if keep {
                return slot.commit().await;
            }
            slot.discard().await;
            Ok(())
        })
    }
}

impl<DB: Database> Nested<'_, DB> {
    async fn commit(mut self) -> Result<(), Error> {
        let Self { transaction, rolls_back_on_drop, hold, savepoint, is_joined, .. } = &mut self;
        let committed = if *is_joined {
            release::<DB>(transaction).await
        } else {
            DB::TransactionManager::commit(transaction).await
        };

        *rolls_back_on_drop = committed.as_ref().is_err_and(|error| !is_interruption(error));
        let Err(error) = committed else { return Ok(()) };
        if is_interruption(&error) {
            // The savepoint may or may not have been released. The rollback of the call handles both cases.
            return Err(not_committed(hold, error));
        }

        let state = if recovery::may_have_ended_transaction::<DB>(&error) {
            recovery::roll_back_and_record::<DB>(transaction, savepoint).await
        } else {
            probe_savepoint::<DB>(transaction, savepoint, Some(&error)).await
        };
        match state {
            SavepointState::Intact => {
                Err(undone::<DB>(transaction, hold, IgnoredFailure::Error(error)).await)
            }
            SavepointState::Gone => Err(ended(hold, error)),
            // The connection is probably broken. Return `Ok`, and let the COMMIT of the
            // enclosing transaction report the failure. That COMMIT cannot succeed by accident,
            // because zklock refuses to commit while a nested transaction is open.
            SavepointState::Unknown => {
                *rolls_back_on_drop = false;
                Ok(())
            }
        }
    }

    /// Prepares for the rollback of the call, which comes next. A joined call on InnoDB must look for a conflict
    /// first, because that rollback starts with the nested transaction.
    async fn discard(mut self) {
        let Some(patience) = self.patience else { return };
        if !DB::ENDS_ON_CONFLICT || self.hold.check().is_err() {
            return;
        }
        self.rolls_back_on_drop = true;

        let limit = patience.for_pending_undo::<DB>(&self.hold);
        if timeout(limit, drain::<DB>(&mut self.transaction)).await.is_ok() {
            let innermost = innermost_savepoint::<DB>(&self.transaction);
            let undo = recovery::roll_back_and_record::<DB>(&mut self.transaction, &innermost);
            let _ = timeout(patience.for_undo::<DB>(), undo).await;
        }
    }
}

impl<DB: Database> Drop for Nested<'_, DB> {
    fn drop(&mut self) {
        if self.rolls_back_on_drop {
            DB::TransactionManager::start_rollback(&mut self.transaction);
        }
    }
}

/// Commits sqlx's innermost nested transaction. Cancelling this future leaves the outer transaction
/// intact.
async fn release<DB: Database>(connection: &mut DB::Connection) -> sqlx::Result<()> {
    let savepoint = innermost_savepoint::<DB>(connection);
    DB::release(connection, &savepoint).await?;
    DB::pop_savepoint(connection, &savepoint).await
}

macro_rules! connection {
    ($feature:literal, $connection:ty, $database:ty) => {
        #[cfg(feature = $feature)]
        #[diagnostic::do_not_recommend]
        impl TxParam for $connection {
            type Database = $database;
            type Slot<'t> = &'t mut $connection;
            type Param<'t> = $connection;

            fn open<'t>(tx: &'t mut Tx<'_, $database>) -> BoxFuture<'t, Result<&'t mut $connection, Error>> {
                Box::pin(std::future::ready(tx.connection()))
            }

            fn param<'s, 't>(slot: &'s mut Self::Slot<'t>) -> &'s mut Self::Param<'t>
            where
                't: 's,
            {
                slot
            }

            fn close(_: Self::Slot<'_>, _: bool) -> BoxFuture<'_, Result<(), Error>> {
                Box::pin(std::future::ready(Ok(())))
            }
        }
    };
}

connection!("postgres", sqlx::PgConnection, sqlx::Postgres);
connection!("mysql", sqlx::MySqlConnection, sqlx::MySql);
connection!("sqlite", sqlx::SqliteConnection, sqlx::Sqlite);
