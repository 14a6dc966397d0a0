//! An operator's limit on the wait for a row also ends the wait for a fence row.

use zklock::{
    Database, Error, Locks,
    sqlx::{Executor, MySql, Postgres, Transaction, pool::PoolOptions},
    zk_lock,
};

use crate::{
    Called, joined, mariadb_url, postgres_url,
    support::{Outcome, Problem, patient, soon},
};

#[zk_lock(path = "/inner", locks = locks, transactional)]
async fn own<DB: Database>(locks: &Locks, #[tx] _tx: &mut Transaction<'_, DB>) -> Called {
    Ok(())
}

async fn check<DB: Database>(url: &str, setting: &'static str) -> Outcome
where
    for<'c> &'c mut DB::Connection: Executor<'c>,
{
    let options = PoolOptions::<DB>::new().after_connect(move |connection, _| {
        Box::pin(async move { connection.execute(setting).await.map(drop) })
    });
    let pool = options.connect(url).await?;
    let locks = &patient(url).pool(pool.clone()).await?;
    own::<DB>(locks).await?;
    let (mut holder, mut waiter) = (pool.begin().await?, pool.begin().await?);
    joined(locks, &mut holder).await?;
    for called in
        [soon("a call", own::<DB>(locks)).await, soon("a joined call", joined(locks, &mut waiter)).await]
    {
        let Err(Problem::Lock(error @ Error::Database { .. })) = called else { panic!("{called:?}") };
        assert!(error.is_retryable() && error.to_string().contains("timeout"), "{error}");
    }
    holder.commit().await?;
    joined(locks, &mut waiter).await?;
    Ok(waiter.commit().await?)
}

#[tokio::test]
async fn g13_a_lower_limit_ends_the_wait_on_postgres() -> Outcome {
    check::<Postgres>(&postgres_url().await?, "SET lock_timeout = '1s'").await
}

#[tokio::test]
async fn g13_a_lower_limit_ends_the_wait_on_mariadb() -> Outcome {
    check::<MySql>(&mariadb_url().await?, "SET innodb_lock_wait_timeout = 1").await
}
