//! Locks in the rows of a database: what each of them is told for the [queue](super::queue).

mod address;
pub(super) mod home;
pub(super) mod kinds;
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub(super) mod text;

pub(crate) use self::address::at_address;
pub use self::home::{LockDatabase, lock_tables_sql};
#[cfg(feature = "mysql")]
pub(crate) use self::text::numbers;
pub(super) use super::queue::server;

impl server::Failure for sqlx::Error {
    fn is_answer(&self) -> bool {
        matches!(self, Self::Database(_))
    }
}
