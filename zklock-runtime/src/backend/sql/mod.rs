//! Locks in the rows of a database: what each of them is told for the [queue](super::queued).

mod address;
mod home;
mod kinds;
#[cfg(feature = "mysql")]
pub(crate) mod mysql;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
#[cfg(feature = "sqlite")]
mod sqlite;
#[cfg(any(feature = "postgres", feature = "mysql"))]
mod text;

pub(crate) use self::address::at_address;
pub use self::home::{LockDatabase, lock_tables_sql};
#[cfg(feature = "mysql")]
pub(crate) use self::text::numbers;
use super::queued::server;

impl server::Failure for sqlx::Error {
    fn is_answer(&self) -> bool {
        matches!(self, Self::Database(_))
    }
}
