//! Makes the compiler refuse `once` beside `until_commit = tx`, if the type of `tx` belongs to MySQL or SQLite.
//!
//! The generated code calls `(&probe(tx)).zklock_check_database()`. The compiler prefers the first trait in [`methods`],
//! because that one needs no further reference. A type that does not name its database, such as a type parameter, gets
//! the second trait. The call then fails with `Error::Config` at run time.

use std::marker::PhantomData;

/// Stands for a transaction of type `T`.
#[derive(Debug)]
pub struct Probe<T>(PhantomData<T>);

/// Returns the probe for the type of the argument.
pub fn probe<T>(_: &mut T) -> Probe<T> {
    Probe(PhantomData)
}

/// The traits that the generated code imports.
pub mod methods {
    use super::{OnAnotherDatabase, OnPostgres, Probe};

    /// Refuses a transaction on MySQL or SQLite.
    pub trait ZklockAnotherDatabase<T> {
        /// Fails to compile.
        fn zklock_check_database(&self)
        where
            T: OnPostgres,
        {
        }
    }

    impl<T: OnAnotherDatabase> ZklockAnotherDatabase<T> for Probe<T> {}

    /// Accepts any other transaction.
    pub trait ZklockAnyDatabase {
        /// Does nothing.
        fn zklock_check_database(&self) {}
    }

    impl<T> ZklockAnyDatabase for &Probe<T> {}
}

/// Provides the error message. No type implements this trait.
#[diagnostic::on_unimplemented(
    message = "`until_commit` can be combined with `once` only on PostgreSQL",
    label = "this is a `{Self}`",
    note = "replace `until_commit = ..` with `transactional`, and mark the parameter `#[tx(join)]`. The stored keys \
            stay valid"
)]
pub trait OnPostgres {}

/// A connection or a transaction of MySQL or SQLite.
pub trait OnAnotherDatabase {}

#[cfg(feature = "mysql")]
impl OnAnotherDatabase for sqlx::MySqlConnection {}
#[cfg(feature = "sqlite")]
impl OnAnotherDatabase for sqlx::SqliteConnection {}
impl<DB: sqlx::Database<Connection: OnAnotherDatabase>> OnAnotherDatabase for sqlx::Transaction<'_, DB> {}
impl<T: OnAnotherDatabase> OnAnotherDatabase for &mut T {}
