//! Tests which types of parameter the compiler takes for a caller's connection. `dev/ui-tests` has the messages.

use std::sync::Arc;

use zklock::{
    __private::parameter::{Borrowed, Connection},
    Error, Locks,
    sqlx::{PgConnection, PgPool, Postgres, SqliteConnection, Transaction},
    zk_lock,
};

type Tx<'a> = Transaction<'a, Postgres>;

#[zk_lock(path = "/parameters", locks = locks)]
async fn accepted<T, U: ?Sized>(
    locks: &Locks,
    _pool: Option<&PgPool>,
    _shared_pool: Option<&mut Arc<PgPool>>,
    _owned: Option<Tx<'_>>,
    _generic: &mut T,
    _unsized: &mut U,
    #[cfg(false)] _absent: &mut Tx<'_>,
) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/parameters", locks = locks, ignore_transactions)]
async fn declared(locks: &Locks, _tx: Option<&mut Tx<'_>>) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = "/parameters", locks = locks)]
async fn unused(locks: &Locks, #[expect(unused_variables)] names: Vec<String>) -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn pools_generics_and_declared_connections_are_accepted() -> Result<(), Error> {
    let locks = Locks::memory();
    accepted(&locks, None, None, None, &mut 1, &mut [1][..]).await?;
    declared(&locks, None).await?;
    unused(&locks, Vec::new()).await
}

// The compile-fail tests build only sqlx, so the following lines check the types of all libraries.
const fn is_refused<T: Borrowed<false> + Borrowed<true>>() {}
const fn is_refused_in_wrapper<T: Connection<false>>() {}

const _: () = {
    is_refused::<&mut PgConnection>();
    is_refused::<Option<&mut Tx<'_>>>();
    is_refused_in_wrapper::<SqliteConnection>();
};

#[cfg(feature = "_all-tests")]
const _: () = {
    const fn is_refused_if_transactional<T: Borrowed<true>>() {}

    is_refused::<&mut zklock::sqlx::MySqlConnection>();
    is_refused::<&mut sqlx_0_8::PgConnection>();
    is_refused::<&mut sqlx_0_8::PgTransaction<'_>>();
    is_refused::<&mut diesel_async::AsyncPgConnection>();
    is_refused::<&tokio_postgres::Transaction<'_>>();
    is_refused::<&deadpool_postgres::Transaction<'_>>();
    is_refused::<&sea_orm::DatabaseTransaction>();
    is_refused::<&Arc<sea_orm::DatabaseTransaction>>();
    is_refused::<sea_orm::DatabaseExecutor<'_>>();
    is_refused_if_transactional::<&zklock::SeaOrmTx<'_, Postgres>>();
};

#[cfg(all(feature = "_all-tests", feature = "diesel-2"))]
const _: () = is_refused_in_wrapper::<diesel::PgConnection>();
