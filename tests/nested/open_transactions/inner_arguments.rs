//! An inner lock is kept until the outer transaction ends, however the inner function receives the
//! connection.

use std::{pin::Pin, time::Duration};

use zklock::{
    Error, Locks,
    sqlx::{self, Executor, Transaction},
    zk_lock,
};
use zklock_fixtures::{Outcome, Problem};

use super::{Connection, Database, Shop};

type Called = Result<(), Problem>;

/// A body is a function pointer, so that `is_kept` is compiled once instead of once for each body.
type Body =
    for<'a, 't> fn(&'a Shop, &'a mut Transaction<'t, Database>) -> Pin<Box<dyn Future<Output = Called> + 'a>>;

/// Runs `body` in a transaction, and returns whether the lock `/inner` is still held afterwards.
#[zk_lock(path = "/outer", locks = shop.locks, transactional)]
async fn is_kept(shop: &Shop, body: Body, #[tx] tx: &mut Transaction<'_, Database>) -> Result<bool, Problem> {
    body(shop, tx).await?;
    let other = shop.locks.clone();
    let tried = tokio::spawn(async move {
        other.mutex("/inner").ignore_transactions().wait(Duration::ZERO).acquire().await.map(drop)
    });
    Ok(matches!(tried.await, Ok(Err(Error::Busy { .. }))))
}

async fn query(executor: impl Executor<'_, Database = Database>) -> Called {
    sqlx::raw_sql("SELECT 1").execute(executor).await?;
    Ok(())
}

#[zk_lock(path = "/inner", locks = locks, until_commit = connection)]
async fn named(locks: &Locks, connection: &mut Connection) -> Called {
    query(connection).await
}

#[zk_lock(path = "/inner", locks = locks, until_commit = executor)]
async fn executor(locks: &Locks, executor: impl Executor<'_, Database = Database>) -> Called {
    query(executor).await
}

#[zk_lock(path = "/inner", locks = locks)]
async fn closure(locks: &Locks, work: impl AsyncFnOnce() -> Called) -> Called {
    work().await
}

struct Repository<'c>(&'c mut Connection);

impl Repository<'_> {
    #[zk_lock(path = "/inner", locks = locks)]
    async fn method(&mut self, locks: &Locks) -> Called {
        query(&mut *self.0).await
    }
}

#[zk_lock(path = "/inner", locks = locks)]
async fn no_connection(locks: &Locks) -> Called {
    Ok(())
}

#[tokio::test]
async fn g04_a_lock_is_kept_for_every_spelling_of_the_connection() -> Outcome {
    let shop = Shop::in_memory().await?;
    let mut released = Vec::new();
    macro_rules! check {
        ($locks:ident, $tx:ident: $($call:expr),* $(,)?) => {$(
            let body: Body = |Shop { locks: $locks, .. }, $tx| Box::pin(async move { $call.await });
            if !is_kept(&shop, body).await? {
                released.push(stringify!($call));
            }
            shop.locks.mutex("/inner").acquire().await?.release().await?;
        )*};
    }
    check!(locks, tx:
        named(locks, tx),
        executor(locks, &mut **tx),
        closure(locks, async || query(&mut **tx).await),
        Repository(tx).method(locks),
    );
    check!(locks, _tx: no_connection(locks));
    assert!(released.is_empty(), "released before the commit: {released:#?}");
    Ok(())
}
