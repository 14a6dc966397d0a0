//! After a nested call has committed its own transaction, zklock advises against a retry of the outer one.

use anyhow::Result;
use axum::response::IntoResponse as _;
use zklock::{
    Error, Locks, is_retryable,
    sqlx::{PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::empty;

#[zk_lock(path = "/cards", locks = locks, transactional(requires_new))]
async fn charge(locks: &Locks, succeeds: bool, #[tx] _tx: &mut PgConnection) -> Result<(), Error> {
    if succeeds { Ok(()) } else { Err(Error::Closed) }
}

#[zk_lock(path = "/stock", locks = locks, wait = "0s")]
async fn reserve(locks: &Locks) -> Result<(), Error> {
    Ok(())
}

async fn check_out(locks: &Locks, is_charged: bool) -> Result<(), Error> {
    assert_eq!(charge(locks, is_charged).await.is_ok(), is_charged);
    reserve(locks).await
}

#[zk_lock(path = "/orders", locks = locks, until_commit = tx)]
async fn check_out_until_commit(locks: &Locks, is_charged: bool, tx: &mut PgConnection) -> Result<(), Error> {
    let _ = tx;
    check_out(locks, is_charged).await
}

#[tokio::test]
async fn a_later_error_is_retryable_only_if_nothing_was_committed() -> Result<()> {
    let pool = PgPool::connect(&empty::postgres().await?.0).await?;
    let locks = &Locks::builder("memory:").pool(pool.clone()).default_timeout(None).await?;
    let _taken = locks.mutex("/stock").acquire().await?;
    for is_charged in [false, true] {
        let body = async |_: &mut PgConnection| check_out(locks, is_charged).await;
        let own = locks.mutex("/orders").transaction(body).await;
        let joined = locks.mutex("/orders").transaction_on(&mut pool.begin().await?, body).await;
        let given = check_out_until_commit(locks, is_charged, &mut *pool.begin().await?).await;
        for error in [own, joined, given].map(Result::unwrap_err) {
            assert!(error.is_retryable(), "the method describes only the inner call: {error}");
            assert_eq!(is_retryable(&error), !is_charged, "{error}");
            assert_eq!(error.into_response().headers().contains_key("retry-after"), !is_charged);
        }
    }
    // A leader or an import commits step by step, and retries the step that has failed.
    let error = locks.mutex("/import").acquire().await?.run(check_out(locks, true)).await?.unwrap_err();
    assert!(is_retryable(&error));
    Ok(())
}

#[tokio::test]
async fn a_permanent_error_also_reports_an_inner_commit() -> Result<()> {
    let pool = PgPool::connect(&empty::postgres().await?.0).await?;
    let locks = &Locks::builder("memory:").pool(pool).default_timeout(None).await?;
    for is_charged in [false, true] {
        let body = async |_: &mut PgConnection| {
            assert_eq!(charge(locks, is_charged).await.is_ok(), is_charged);
            locks.mutex("/stock").transaction(async |_: &mut PgConnection| Ok::<_, Error>(())).await
        };
        let error = locks.mutex("/orders").transaction(body).await.unwrap_err();
        assert_eq!((error.kind(), error.may_have_committed()), ("nested transaction", is_charged));
    }
    Ok(())
}
