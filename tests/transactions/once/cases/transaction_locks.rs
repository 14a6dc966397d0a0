//! With a transaction lock on PostgreSQL, the claim of a key also reads the outcome of zklock's function.

use std::time::Duration;

use zklock::{
    Error, Locks,
    sqlx::{self, postgres::PgConnectOptions},
    zk_lock,
};
use zklock_fixtures::{Outcome, Problem, with_long_limits};
use zklock_testkit::{PgBouncer, Postgres};

use super::{
    Connection, Shop,
    payments::{insert_payment, open},
    pool,
};

/// Returns the payment's number, and whether its call had a transaction lock.
#[zk_lock(path = "/account", once(name = "pay", key = "{key}"), locks = locks, transactional)]
async fn pay(locks: &Locks, key: &str, #[tx] tx: &mut Connection) -> Result<(i64, bool), Problem> {
    let is_labelled = "SELECT current_setting('application_name') LIKE 'zk:%'";
    let has_transaction_lock = sqlx::query_scalar(is_labelled).fetch_one(&mut *tx).await?;
    Ok((insert_payment(tx, key, 1).await?, has_transaction_lock))
}

/// Pays and repeats each payment, until one has had a transaction lock. A slow machine can send any call to the queue.
async fn pay_with_transaction_lock(shop: &Shop, locks: &Locks, before_each: &str) -> Outcome {
    for _ in 0..100 {
        let payments = shop.count("payments").await?;
        let key = payments.to_string();
        shop.run(before_each).await?;

        let first = pay(locks, &key).await?;
        assert_eq!(pay(locks, &key).await?, first);
        assert_eq!([shop.count("payments").await?, shop.count("zklock_once").await?], [payments + 1; 2]);
        if first.1 {
            return Ok(());
        }
    }
    Err("no call has got a transaction lock".into())
}

#[tokio::test]
async fn g14_a_transaction_lock_claims_its_key_once_even_if_it_begins_again() -> Outcome {
    let shop = open().await?;
    let pooler = PgBouncer::start(Postgres::shared().await?, 3).await?;
    let direct: PgConnectOptions = shop.url.parse()?;
    let (port, database) = (pooler.port(), direct.get_database().unwrap_or_default());
    let through_pooler =
        format!("postgres://postgres@127.0.0.1:{port}/{database}?statement-cache-capacity=0");

    for url in [&shop.url, &through_pooler] {
        let locks = with_long_limits(&shop.url).pool(pool(url, 2).await?).await?;
        pay_with_transaction_lock(&shop, &locks, "SELECT 1").await?;

        // The previous holder now seems to have begun later.
        let postdate = "UPDATE zklock_fence SET updated_at = now() + '1 day'";
        pay_with_transaction_lock(&shop, &locks, postdate).await?;
        locks.close().await;
    }
    Ok(())
}

#[tokio::test]
async fn g14_a_call_that_gets_no_transaction_lock_leaves_no_record() -> Outcome {
    let shop = open().await?;
    let locks = with_long_limits(&shop.url).pool(shop.pool.clone()).await?;
    pay_with_transaction_lock(&shop, &locks, "SELECT 1").await?;
    let records = shop.count("zklock_once").await?;

    let other = with_long_limits(&shop.url).await?;
    let guard = other.mutex("/account").acquire().await?;
    let call = locks.mutex("/account").wait(Duration::from_millis(100)).once("refund", "busy");
    let busy = call.run(&shop.pool, async |tx: &mut Connection| insert_payment(tx, "a", 1).await).await;
    assert!(matches!(busy, Err(Problem::Lock(Error::Busy { .. }))), "{busy:?}");
    guard.release().await?;

    shop.run(r"UPDATE zklock_fence SET token = '\xfe' WHERE path = '/account'").await?;
    let fenced = pay(&locks, "fenced").await;
    assert!(matches!(fenced, Err(Problem::Lock(Error::Fenced { .. }))), "{fenced:?}");

    assert_eq!([shop.count("payments").await?, shop.count("zklock_once").await?], [records; 2]);
    Ok(())
}

#[tokio::test]
async fn g14_a_call_with_a_key_survives_a_dropped_function() -> Outcome {
    let shop = open().await?;
    let locks = with_long_limits(&shop.url).pool(shop.pool.clone()).await?;
    pay_with_transaction_lock(&shop, &locks, "SELECT 1").await?;

    shop.run("DROP FUNCTION zklock_begin_v3").await?;
    pay_with_transaction_lock(&shop, &locks, "SELECT 1").await
}
