//! A call finds `zklock_once` missing, and another call creates that table before the first has reacted.

use anyhow::Result;
use zklock::{
    Locks,
    sqlx::{self, PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{empty, soon, with_long_limits};
use zklock_testkit::{Proxy, Request};

#[derive(Clone, Copy, Debug)]
enum Spelling {
    Own,
    Joined,
    UntilCommit,
}

#[zk_lock(path = "/records/{key}", once(name = "pay", key = "{key}"), locks = locks, until_commit = tx)]
async fn pay_until_commit(locks: &Locks, key: &str, tx: &mut PgConnection) -> Result<()> {
    Ok(())
}

async fn pay(locks: &Locks, pool: &PgPool, spelling: Spelling, key: &str) -> Result<()> {
    let body = async |_: &mut PgConnection| anyhow::Ok(());
    let once = locks.mutex(format!("/records/{key}")).once("pay", key);
    match spelling {
        Spelling::Own => Box::pin(once.run(pool, body)).await,
        Spelling::Joined => {
            Box::pin(locks.transaction(async |tx: &mut PgConnection| once.run(tx, body).await)).await
        }
        Spelling::UntilCommit => {
            let mut tx = pool.begin().await?;
            Box::pin(pay_until_commit(locks, key, &mut tx)).await?;
            Ok(tx.commit().await?)
        }
    }
}

#[tokio::test]
async fn a_table_that_a_concurrent_call_has_created_does_not_count_as_dropped() -> Result<()> {
    for (spelling, other, request) in [
        (Spelling::Own, Spelling::Own, Request::Rollback),
        (Spelling::Joined, Spelling::Own, Request::Rollback),
        (Spelling::UntilCommit, Spelling::UntilCommit, Request::from("has_once_table")),
    ] {
        let (url, _owner) = empty::postgres().await?;
        let proxy = Proxy::start(&url).await?;
        let pool = PgPool::connect(&proxy.url(&url)).await?;
        sqlx::raw_sql(zklock::fence_table_sql::<sqlx::Postgres>()).execute(&pool).await?;
        // The application's transaction needs the locks in its database.
        let store = if let Spelling::UntilCommit = spelling { &url } else { "memory:" };
        let locks = with_long_limits(store).pool(pool.clone()).await?;
        // The fence row exists beforehand, so the next rollback follows the error about the table.
        locks.mutex("/records/first").transaction(async |_: &mut PgConnection| anyhow::Ok(())).await?;

        let held = proxy.hold_reply(request, 1);
        let overtake = async {
            held.fired().await?;
            for key in ["second", "third"] {
                soon("another call", pay(&locks, &pool, other, key)).await?;
            }
            held.release();
            anyhow::Ok(())
        };
        let (first, others) = tokio::join!(pay(&locks, &pool, spelling, "first"), overtake);

        others?;
        assert!(first.is_ok(), "{spelling:?}: {first:?}");
    }
    Ok(())
}
