//! The types that `#[tx(join)]` and `transactional(pool = ..)` accept.

use std::sync::Arc;

use sqlx::{Pool, Transaction};

use crate::{boxed::BoxFuture, error::Error, transaction::driver::Database};

/// The source of a call's connection: a pool, or an open transaction to join.
///
/// Callers pass a source for a `#[tx(join)]` parameter. Given a `&PgPool`, the function begins and commits a
/// transaction of its own. Given a `&mut PgConnection` or a `&mut Transaction`, it joins the open
/// transaction. As with sqlx's queries, pass `&mut *tx` if you need `tx` again afterwards.
///
/// For its callers, a `#[tx(join)]` parameter has the type `impl Source<'_, Postgres>`, so a trait declares such a
/// method with that type:
///
/// ```
/// # use zklock_runtime as zklock;
/// use zklock::{Error, Source};
///
/// trait Wallets {
///     async fn charge(&self, user: i64, tx: impl Source<'_, sqlx::Postgres>) -> Result<(), Error>;
/// }
/// ```
///
/// This trait cannot be implemented outside zklock.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot provide a transaction on `{DB}`",
    label = "neither a pool nor a `&mut` transaction",
    note = "pass a pool for the database of the `#[tx]` parameter to begin a new transaction, or `&mut \
            PgConnection` or `&mut Transaction<'_, Postgres>` (and the same for MySQL and SQLite) to join \
            an open one",
    note = "with the feature `sea-orm`, pass a `&DatabaseConnection` to begin a new transaction, or a \
            `&mut SeaOrmTx<'_, Postgres>` to join an open one"
)]
pub trait Source<'a, DB: Database>: Send {
    /// Converts the source into an [`Origin`].
    #[doc(hidden)]
    fn origin(self) -> Origin<'a, DB>;

    /// Returns the pool on which the call begins its own transaction, or `None` if the call joins a
    /// transaction. The argument is the pool of the call's `Locks`.
    #[doc(hidden)]
    fn own_pool(&self, _installed: Option<Pool<DB>>) -> Option<Pool<DB>> {
        None
    }

    /// Lends the transaction to join, or returns `None` if the source is a pool.
    #[doc(hidden)]
    fn outer(&mut self) -> Option<Origin<'_, DB>> {
        None
    }
}

/// The kinds of [`Source`], without their concrete types.
#[doc(hidden)]
#[expect(missing_debug_implementations, reason = "a future has no `Debug`, and the type is not public")]
pub enum Origin<'a, DB: Database> {
    /// The pool installed in the `Locks`. It must be resolved to `Pool` before the transaction
    /// begins.
    Installed,
    /// A pool from which to take a connection.
    Pool(Pool<DB>),
    /// A connection whose open transaction the call joins.
    Outer(&'a mut DB::Connection),
    /// Becomes `Outer` or fails. A `SeaOrmTx` may have to roll back a savepoint before a call can join.
    Pending(BoxFuture<'a, Result<&'a mut DB::Connection, Error>>),
}

/// Stands for the default connection pool when `transactional` has no `pool = ..`. The default is
/// the pool that the `Locks` has for the database type.
#[derive(Clone, Copy, Debug)]
pub struct Installed;

impl<'a, DB: Database> Source<'a, DB> for Installed {
    fn origin(self) -> Origin<'a, DB> {
        Origin::Installed
    }

    fn own_pool(&self, installed: Option<Pool<DB>>) -> Option<Pool<DB>> {
        installed
    }
}

macro_rules! pool {
    ($($source:ty),*) => {$(
        #[diagnostic::do_not_recommend]
        impl<'a, DB: Database> Source<'a, DB> for $source {
            fn origin(self) -> Origin<'a, DB> {
                Origin::Pool(Pool::<DB>::clone(&self))
            }

            fn own_pool(&self, _: Option<Pool<DB>>) -> Option<Pool<DB>> {
                Some(Pool::<DB>::clone(self))
            }
        }
    )*};
}

pool!(Pool<DB>, &Pool<DB>, &&Pool<DB>, Arc<Pool<DB>>, &Arc<Pool<DB>>);

#[diagnostic::do_not_recommend]
impl<'a, DB: Database> Source<'a, DB> for &'a mut Transaction<'_, DB> {
    fn origin(self) -> Origin<'a, DB> {
        Origin::Outer(&mut **self)
    }

    fn outer(&mut self) -> Option<Origin<'_, DB>> {
        Some(Origin::Outer(&mut ***self))
    }
}

macro_rules! connection {
    ($feature:literal, $connection:ty, $database:ty) => {
        #[cfg(feature = $feature)]
        #[diagnostic::do_not_recommend]
        impl<'a> Source<'a, $database> for &'a mut $connection {
            fn origin(self) -> Origin<'a, $database> {
                Origin::Outer(self)
            }

            fn outer(&mut self) -> Option<Origin<'_, $database>> {
                Some(Origin::Outer(&mut **self))
            }
        }
    };
}

connection!("postgres", sqlx::PgConnection, sqlx::Postgres);
connection!("mysql", sqlx::MySqlConnection, sqlx::MySql);
connection!("sqlite", sqlx::SqliteConnection, sqlx::Sqlite);
