//! Connects sqlx's database types to the stores that keep locks in them.

#[cfg(any(feature = "postgres", feature = "mysql"))]
use std::sync::Arc;

use sqlx::Pool;

pub(in crate::store) use crate::store::queue::Connect;

/// The implementation behind `LockDatabase`. It is not exported, which seals that trait.
pub trait Home: sqlx::Database {
    /// The SQL that creates the lock tables.
    const LOCK_TABLES: &'static str;

    /// Returns the store that keeps locks in the pool's database. The store uses only the pool's
    /// connection options, not its connections.
    fn connect(pool: Pool<Self>) -> Connect;
}

/// The source of the options for connecting to the database that stores the locks.
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(in crate::store) enum Options<DB: sqlx::Database> {
    Own(Arc<<DB::Connection as sqlx::Connection>::Options>),
    /// The options are read from the pool for every new connection, because the application can
    /// replace them, for example to rotate a password.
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

    /// Returns the age at which the pool replaces its connections. Without a pool, this is sqlx's
    /// default.
    pub(in crate::store) fn max_lifetime(&self) -> Option<std::time::Duration> {
        match self {
            Self::Own(_) => sqlx::pool::PoolOptions::<DB>::new().get_max_lifetime(),
            Self::OfPool(pool) => pool.options().get_max_lifetime(),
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
        // Omit the options, because they contain the password.
        f.debug_struct("Options").finish_non_exhaustive()
    }
}
