//! Provides the body's `#[tx]` parameter, as a connection or as a nested `sqlx::Transaction`.

use std::{borrow::Cow, sync::Arc};

use sqlx::Transaction;
use sqlx_core::transaction::TransactionManager;

use crate::{
    boxed::BoxFuture,
    error::{Cause, Error},
    hold::Hold,
    transaction::{
        driver::Database,
        errors::Impossible,
        joined::conflict,
        limits,
        own::{
            commit::{IgnoredFailure, ended, undone},
            rollback,
            savepoint::{SavepointState, probe_savepoint},
        },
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
    transaction: Transaction<'t, DB>,
    hold: Arc<Hold>,
    /// The name of the savepoint that zklock set before the user's function started. If a rollback
    /// to this savepoint succeeds after an error, zklock's transaction is still open.
    savepoint: Cow<'static, str>,
    /// Whether the connection belongs to an outer transaction, which keeps using it if this call is
    /// dropped.
    is_joined: bool,
    has_retry: bool,
}

#[diagnostic::do_not_recommend]
impl<DB: Database> TxParam for Transaction<'_, DB> {
    type Database = DB;
    type Slot<'t> = Nested<'t, DB>;
    type Param<'t> = Transaction<'t, DB>;

    const IS_NESTED: bool = true;

    fn open<'t>(tx: &'t mut Tx<'_, DB>) -> BoxFuture<'t, Result<Nested<'t, DB>, Error>> {
        let Some(hold) = tx.hold().cloned() else {
            return Box::pin(std::future::ready(Err(Impossible::UsedAfterEnd.into_error())));
        };
        Box::pin(async move {
            let (savepoint, is_joined, has_retry) = (tx.savepoint(), tx.is_joined(), tx.has_retry());
            let transaction = if DB::IN_PROCESS {
                // On SQLite, do not cancel the nested BEGIN when the lock is lost. The statement
                // never waits for another transaction, and cancelling it would make sqlx roll back
                // the enclosing transaction too.
                tx.nested().await?
            } else {
                tokio::select! {
                    biased;
                    begun = tx.nested() => begun?,
                    reason = limits::over(&hold) => return Err(hold.error(reason)),
                }
            };
            match transaction {
                Ok(transaction) => Ok(Nested { transaction, hold, savepoint, is_joined, has_retry }),
                Err(error) => Err(Error::Database { path: hold.path().clone(), source: Cause::new(error) }),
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

    fn close(mut slot: Self::Slot<'_>, keep: bool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            if !keep {
                if DB::ENDS_ON_CONFLICT && slot.hold.check().is_ok() {
                    // After a conflict, the rollback below fails, and its error would hide the conflict.
                    let innermost = innermost_savepoint::<DB>(&slot.transaction);
                    let check = conflict::roll_back_or_replace::<DB>(&mut slot.transaction, &innermost);
                    // Any other call must soon cancel a statement that the body has left running.
                    let limit = if slot.is_joined || slot.has_retry {
                        rollback::limit_for_conflicts::<DB>(&slot.hold)
                    } else {
                        rollback::TIMEOUT
                    };
                    let _ = tokio::time::timeout(limit, check).await;
                }
                // Dropping `slot` makes sqlx queue a rollback of the nested transaction. There is
                // no need to wait for it, because the caller rolls back the enclosing transaction
                // next.
                return Ok(());
            }
            let Nested { mut transaction, hold, savepoint, is_joined, .. } = slot;
            let committed = if is_joined {
                release::<DB>(&mut transaction).await
            } else {
                DB::TransactionManager::commit(&mut transaction).await
            };
            let error = match committed {
                Ok(()) => {
                    // The nested transaction is committed, so skip its `Drop`, which would roll
                    // back. The code above avoids `Transaction::commit` because that method
                    // consumes the transaction, and the error path below still needs its
                    // connection.
                    std::mem::forget(transaction);
                    return Ok(());
                }
                Err(error) => error,
            };
            match probe_savepoint::<DB>(&mut transaction, &savepoint, Some(&error)).await {
                SavepointState::Intact => {
                    Err(undone::<DB>(&mut transaction, &hold, IgnoredFailure::Error(error)).await)
                }
                SavepointState::Gone => Err(ended(&hold, error)),
                // The connection is probably broken. Return `Ok`, and let the COMMIT of the
                // enclosing transaction report the failure. That COMMIT cannot succeed by accident:
                // the nested transaction is leaked here, and zklock refuses to commit while a
                // nested transaction is open.
                SavepointState::Unknown => {
                    std::mem::forget(transaction);
                    Ok(())
                }
            }
        })
    }
}

/// Commits sqlx's innermost nested transaction. Cancelling this future leaves the outer transaction
/// intact.
async fn release<DB: Database>(connection: &mut DB::Connection) -> sqlx::Result<()> {
    let savepoint = innermost_savepoint::<DB>(connection);
    DB::release(connection, &savepoint).await?;
    DB::pop_savepoint(connection, &savepoint).await
}

fn innermost_savepoint<DB: Database>(connection: &DB::Connection) -> String {
    let around = DB::TransactionManager::get_transaction_depth(connection).saturating_sub(1);
    format!("_sqlx_savepoint_{around}")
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
