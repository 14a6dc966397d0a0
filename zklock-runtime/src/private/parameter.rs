//! Makes the compiler refuse a parameter that may be in its caller's transaction, unless the function says how long
//! its lock lasts. The macro sees only the names of types, so it misses an alias or a wrapper.
//!
//! The generated code calls `(&&&Parameter::<T, _>::PROBE).zklock_check()`. The compiler tries the traits in
//! [`methods`] in their order, because each is implemented with one reference less than the previous one. The first
//! two have a method whose bound no type meets. A type parameter implements neither of them, and so is accepted.

use std::{marker::PhantomData, sync::Arc};

#[cfg(all(feature = "sea-orm", feature = "sqlx"))]
use crate::call::sea_orm::{SeaOrmDatabase, SeaOrmTx};

/// Stands for a parameter of type `T`. `TRANSACTIONAL` says whether its function has that option.
#[derive(Debug)]
pub struct Parameter<T, const TRANSACTIONAL: bool>(PhantomData<T>);

impl<T, const TRANSACTIONAL: bool> Parameter<T, TRANSACTIONAL> {
    /// The only value of this type.
    pub const PROBE: Self = Self(PhantomData);
}

/// The traits that the generated code imports.
pub mod methods {
    use std::ops::Deref;

    use super::{Borrowed, Connection, Declared, Parameter};

    /// Refuses a borrowed connection.
    pub trait ZklockConnection<T> {
        /// Fails to compile.
        fn zklock_check(&self)
        where
            T: Declared,
        {
        }
    }

    impl<T: Borrowed<TX>, const TX: bool> ZklockConnection<T> for &&Parameter<T, TX> {}

    /// Refuses a borrowed wrapper of a connection, such as a pooled connection of diesel.
    pub trait ZklockWrapper<T> {
        /// Fails to compile.
        fn zklock_check(&self)
        where
            T: Declared,
        {
        }
    }

    impl<'a, W, const TX: bool> ZklockWrapper<&'a mut W> for &Parameter<&'a mut W, TX> where
        W: Deref<Target: Connection<TX>>
    {
    }

    /// Accepts any other type.
    pub trait ZklockAnyParameter {
        /// Does nothing.
        fn zklock_check(&self) {}
    }

    impl<T, const TX: bool> ZklockAnyParameter for Parameter<T, TX> {}
}

/// Provides the error message. No type implements this trait.
#[diagnostic::on_unimplemented(
    message = "this `{Self}` may be in a transaction that commits after the function returns, so say how long the \
               lock lasts",
    label = "for a parameter `tx`, write `until_commit = tx` to keep the lock until that commit",
    note = "`transactional` with `#[tx(join)]` also runs the body in a savepoint, and needs an async function with a \
            connection or `Transaction` of sqlx 0.9, or a `SeaOrmTx`",
    note = "`ignore_transactions` releases the lock on return"
)]
pub trait Declared {}

/// A parameter whose connection the caller can still commit after the call. A function that owns a connection ends
/// its transaction itself.
pub trait Borrowed<const TRANSACTIONAL: bool> {}

impl<C: Connection<TX>, const TX: bool> Borrowed<TX> for &mut C {}
impl<C: SharedConnection<TX>, const TX: bool> Borrowed<TX> for &C {}
impl<C: SharedConnection<TX>, const TX: bool> Borrowed<TX> for Arc<C> {}
impl<B: Borrowed<TX>, const TX: bool> Borrowed<TX> for Option<B> {}
#[cfg(feature = "sea-orm")]
impl<const TX: bool> Borrowed<TX> for sea_orm::DatabaseExecutor<'_> {}

/// A connection or a transaction of a supported library.
pub trait Connection<const TRANSACTIONAL: bool> {}

/// A [`Connection`] that also runs statements through a shared reference.
pub trait SharedConnection<const TRANSACTIONAL: bool> {}

impl<C: SharedConnection<TX>, const TX: bool> SharedConnection<TX> for Arc<C> {}

macro_rules! implement {
    ($name:ident for $($feature:literal => $connection:ty,)*) => {$(
        #[cfg(feature = $feature)]
        impl<const TX: bool> $name<TX> for $connection {}
    )*};
}

implement! {
    Connection for
    "postgres" => sqlx::PgConnection,
    "mysql" => sqlx::MySqlConnection,
    "sqlite" => sqlx::SqliteConnection,
    "sqlx-0_8" => sqlx_0_8::PgConnection,
    "diesel-2" => diesel::PgConnection,
    "diesel-async-0_9" => diesel_async::AsyncPgConnection,
    "sea-orm" => sea_orm::DatabaseTransaction,
    "sea-orm" => sea_orm::DatabaseExecutor<'_>,
    "tokio-postgres-0_7" => tokio_postgres::Transaction<'_>,
    "deadpool-postgres-0_15" => deadpool_postgres::Transaction<'_>,
}

implement! {
    SharedConnection for
    "sea-orm" => sea_orm::DatabaseTransaction,
    "sea-orm" => sea_orm::DatabaseExecutor<'_>,
    "tokio-postgres-0_7" => tokio_postgres::Transaction<'_>,
    "deadpool-postgres-0_15" => deadpool_postgres::Transaction<'_>,
}

#[cfg(feature = "sqlx")]
impl<DB: sqlx::Database, const TX: bool> Connection<TX> for sqlx::Transaction<'_, DB> {}
#[cfg(feature = "sqlx-0_8")]
impl<DB: sqlx_0_8::Database, const TX: bool> Connection<TX> for sqlx_0_8::Transaction<'_, DB> {}

// Only a `transactional` call has a `SeaOrmTx`, and that call keeps the lock of a function without a transaction.
#[cfg(all(feature = "sea-orm", feature = "sqlx"))]
impl<DB: SeaOrmDatabase> Connection<true> for SeaOrmTx<'_, DB> {}
#[cfg(all(feature = "sea-orm", feature = "sqlx"))]
impl<DB: SeaOrmDatabase> SharedConnection<true> for SeaOrmTx<'_, DB> {}
