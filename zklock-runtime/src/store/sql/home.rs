//! Connects sqlx's database types to the stores that keep locks in them.

use sqlx::Pool;

pub(in crate::store) use crate::store::queue::Connect;

/// The implementation behind `LockDatabase`. It is not exported, which seals that trait.
pub trait Home: sqlx::Database {
    /// The SQL that creates the lock tables.
    const LOCK_TABLES: &'static str;

    /// Returns the store that keeps locks in the pool's database. The store uses only the pool's
    /// options, not its connections. `migrate` says whether the store creates missing tables.
    fn connect(pool: Pool<Self>, migrate: bool) -> Connect;
}
