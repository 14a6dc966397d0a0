//! Tests inner locks in a body that has already committed its transaction.

use zklock::{Error, sqlx, zk_lock};
use zklock_fixtures::{
    Outcome, Problem, early_commit,
    shop::{LONG, Then, run, write_and},
};

use super::{
    Connection, Database, Shop,
    account::{FORMS, Form, call_in, open},
};

#[derive(Clone, Copy, Debug)]
enum Inner {
    Call(Form),
    Mutex,
    Reader,
}

#[zk_lock(path = "/prices", timeout = LONG, locks = shop.locks, until_commit = tx)]
async fn with_mutex(shop: &Shop, tx: &mut Connection) -> Result<(), Problem> {
    Ok(run(tx, "SELECT 1").await?)
}

#[zk_lock(path = "/prices", read, timeout = LONG, locks = shop.locks, until_commit = tx)]
async fn with_reader(shop: &Shop, tx: &mut Connection) -> Result<(), Problem> {
    Ok(run(tx, "SELECT 1").await?)
}

/// Writes the order `id`, commits it by accident, and takes an inner lock.
async fn commit_and_lock(shop: &Shop, id: i64, inner: Inner, tx: &mut Connection) -> Result<(), Problem> {
    let is_mysql = <Database as sqlx::Database>::NAME == "MySQL";
    write_and(tx, id, Then::Return).await?;
    run(tx, if is_mysql { "DROP TABLE IF EXISTS drafts" } else { early_commit::<Database>() }).await?;

    match inner {
        Inner::Call(form) => call_in(shop, form, tx, -id, Then::Return).await,
        Inner::Mutex => with_mutex(shop, tx).await,
        Inner::Reader => with_reader(shop, tx).await,
    }
}

#[zk_lock(path = "/payment", timeout = LONG, locks = shop.locks, transactional(isolation = "read committed"))]
async fn pay(shop: &Shop, id: i64, inner: Inner, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    commit_and_lock(shop, id, inner, tx).await
}

#[track_caller]
fn assert_ended(result: &Result<(), Problem>, inner: Inner) {
    let Err(Problem::Lock(error @ Error::TransactionEnded { .. })) = result else {
        panic!("{inner:?}: {result:?}")
    };
    assert!(error.may_have_committed() && !error.is_retryable(), "{inner:?}: {error}");
}

#[tokio::test]
async fn g12_an_inner_lock_does_not_hide_a_commit_by_the_body() -> Outcome {
    let shop = open().await?;
    let forms = FORMS.map(Inner::Call).into_iter().chain([Inner::Mutex, Inner::Reader]);

    for (inner, id) in forms.zip(1..) {
        assert_ended(&pay(&shop, id, inner).await, inner);
        assert!(shop.is_written(id).await?);
    }
    Ok(())
}
