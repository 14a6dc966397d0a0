//! The databases that locks can live in.

#[cfg(any(feature = "postgres", feature = "mysql"))]
use std::sync::Arc;

use sqlx::Pool;

pub(in crate::store) use crate::store::queue::Connect;
use crate::transaction::Database;

/// A database that locks can live in: `sqlx::Postgres`, `sqlx::MySql` or `sqlx::Sqlite`, each with the feature of its name. Nobody
/// else can implement it.
pub trait LockDatabase: Database + Home {}

impl<DB: Database + Home> LockDatabase for DB {}

/// What [`LockDatabase`] is made of.
pub trait Home: sqlx::Database {
    /// The SQL that creates the tables of the locks.
    const LOCK_TABLES: &'static str;

    /// The locks in the database of a pool, which is not used itself: only its options are.
    fn connect(pool: Pool<Self>) -> Connect;
}

/// The SQL that creates the tables of the locks in a database `DB`, for those who keep their schema themselves and have
/// turned off that zklock creates them ([`LocksBuilder::migrate`](crate::LocksBuilder::migrate)). `DB` is `sqlx::Postgres`,
/// `sqlx::MySql`, or `sqlx::Sqlite`, where they belong into the file of the locks: `shop.db-locks` for `shop.db`.
///
/// Several statements, each ended by a semicolon.
pub const fn lock_tables_sql<DB: LockDatabase>() -> &'static str {
    DB::LOCK_TABLES
}

/// How to connect to the database of the locks.
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(in crate::store) enum Options<DB: sqlx::Database> {
    Own(Arc<<DB::Connection as sqlx::Connection>::Options>),
    /// Asked for each time, since a pool can be given others, as with a new password.
    OfPool(Pool<DB>),
}

#[cfg(any(feature = "postgres", feature = "mysql"))]
impl<DB: sqlx::Database> Options<DB> {
    pub(in crate::store) fn now(&self) -> Arc<<DB::Connection as sqlx::Connection>::Options> {
        match self {
            Self::Own(options) => options.clone(),
            Self::OfPool(pool) => pool.connect_options(),
        }
    }
}

#[cfg(any(feature = "postgres", feature = "mysql"))]
impl<DB: sqlx::Database> Clone for Options<DB> {
    fn clone(&self) -> Self {
        match self {
            Self::Own(options) => Self::Own(options.clone()),
            Self::OfPool(pool) => Self::OfPool(pool.clone()),
        }
    }
}

#[cfg(any(feature = "postgres", feature = "mysql"))]
impl<DB: sqlx::Database> std::fmt::Debug for Options<DB> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // They hold the password.
        f.debug_struct("Options").finish_non_exhaustive()
    }
}
