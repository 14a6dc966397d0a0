//! The databases that can store locks.

use crate::{store::sql::Home, transaction::Database};

/// A database that can store locks: `sqlx::Postgres`, `sqlx::MySql` or `sqlx::Sqlite`. Each needs
/// the cargo feature of the same name.
///
/// This trait is sealed and cannot be implemented outside zklock.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not known to be a database that zklock supports",
    note = "name `sqlx::Postgres`, `sqlx::MySql` or `sqlx::Sqlite`, and turn on zklock's feature of that name",
    note = "in a generic function, add the bound `{Self}: zklock::LockDatabase`"
)]
pub trait LockDatabase: Database + Home {}

#[diagnostic::do_not_recommend]
impl<DB: Database + Home> LockDatabase for DB {}

/// Returns the SQL that creates the lock tables in a database of type `DB`.
///
/// Use it if you manage the schema yourself and have disabled automatic table creation with
/// [`LocksBuilder::migrate`](crate::LocksBuilder::migrate). The text has several statements, each
/// of which ends with a semicolon.
///
/// `DB` is `sqlx::Postgres`, `sqlx::MySql` or `sqlx::Sqlite`. With SQLite, the tables belong in the
/// separate lock file: `shop.db-locks` for the database `shop.db`.
pub const fn lock_tables_sql<DB: LockDatabase>() -> &'static str {
    DB::LOCK_TABLES
}
