//! The manual's loop for closures, under the failures that it must survive or report.

#[path = "../../../examples/recipes/retry_loop.rs"]
mod recipe;

use std::{cell::Cell, sync::Arc};

use anyhow::Result;
use sea_orm::DbErr;
use zklock::{
    Error,
    sqlx::{self, PgConnection, PgPool},
};
use zklock_fixtures::{empty, patient};
use zklock_testkit::{Proxy, Request};

tokio::task_local! {
    /// An error that `charge` returns in its next run.
    static NEXT_ERROR: Cell<Option<Error>>;
}

/// Fails with a serialization failure in its first six runs.
async fn charge(tx: &mut PgConnection) -> Result<()> {
    if let Ok(Some(error)) = NEXT_ERROR.try_with(Cell::take) {
        return Err(error.into());
    }
    let charge = "INSERT INTO charges VALUES (100); \
        DO $$ BEGIN IF nextval('runs') <= 6 THEN RAISE serialization_failure; END IF; END $$";
    sqlx::raw_sql(charge).execute(tx).await?;
    Ok(())
}

fn status(error: &anyhow::Error) -> &'static str {
    if zklock::may_have_committed(&**error) { "pending" } else { "failed" }
}

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Transparent<E>(E);

/// Returns `error` inside each of the wrappers that services commonly use.
fn wrapped(error: &Error) -> [anyhow::Error; 6] {
    [
        error.clone().into(),
        anyhow::Error::from(error.clone()).context("while paying"),
        Arc::new(error.clone()).into(),
        Transparent(error.clone()).into(),
        DbErr::from(error.clone()).into(),
        Transparent(DbErr::from(error.clone())).into(),
    ]
}

#[tokio::test]
async fn the_loop_repeats_conflicts_but_no_unknown_outcome() -> Result<()> {
    let (url, _database) = empty::postgres().await?;
    let (pool, proxy) = (PgPool::connect(&url).await?, Proxy::start(&url).await?);
    sqlx::raw_sql("CREATE TABLE charges (cents int); CREATE SEQUENCE runs").execute(&pool).await?;
    let counts = "SELECT last_value, (SELECT count(*) FROM charges) FROM runs";
    let runs_and_charges = async || sqlx::query_as::<_, (i64, i64)>(counts).fetch_one(&pool).await;
    let remote = PgPool::connect(&proxy.url(&url)).await?;
    let locks = patient("memory:").pool(remote).await?;

    let conflict = recipe::pay(&locks).await.unwrap_err();
    assert!(conflict.is::<sqlx::Error>() && status(&conflict) == "failed", "{conflict}");
    assert_eq!(runs_and_charges().await?, (4, 0));
    recipe::pay(&locks).await?;
    assert_eq!(runs_and_charges().await?, (7, 1));

    let commit = proxy.hold_reply(Request::Commit, 1);
    let outage = async {
        let is_committed = async || runs_and_charges().await.is_ok_and(|counts| counts.1 == 2);
        zklock_fixtures::until("the commit", is_committed).await.unwrap();
        proxy.refuse();
        proxy.cut();
    };
    let error: Error = tokio::join!(recipe::pay(&locks), outage).0.unwrap_err().downcast()?;
    assert!(commit.has_fired() && error.may_have_committed(), "{error}");
    assert_eq!(runs_and_charges().await?, (8, 2));
    assert_eq!(wrapped(&error).each_ref().map(status), ["pending"; 6]);
    assert_eq!(wrapped(&Error::for_test("closed")).each_ref().map(status), ["failed"; 6]);
    Ok(())
}

/// With `once`, an unknown outcome is retryable, so only `may_have_committed` can end the loop. The
/// failure of a further attempt would hide that the customer may have paid.
#[tokio::test]
async fn the_loop_returns_the_unknown_outcome_of_a_call_with_once() -> Result<()> {
    let (url, _database) = empty::postgres().await?;
    let (pool, proxy) = (PgPool::connect(&url).await?, Proxy::start(&url).await?);
    sqlx::raw_sql("CREATE TABLE charges (cents int); CREATE SEQUENCE runs").execute(&pool).await?;
    let remote = PgPool::connect(&proxy.url(&url)).await?;
    let locks = patient("memory:").pool(pool).await?;

    let lose_the_commit = async |_: &mut PgConnection| {
        proxy.refuse();
        let _rule = proxy.swallow_reply(Request::Commit, 1);
        Ok::<_, Error>(())
    };
    let unknown =
        locks.mutex("/orders/7").once("pay", "key").run(&remote, lose_the_commit).await.unwrap_err();
    assert!(zklock::is_retryable(&unknown) && unknown.may_have_committed(), "{unknown}");

    // The call in the manual's loop has no `once`, so its body passes this error on.
    let error = NEXT_ERROR.scope(Cell::new(Some(unknown)), recipe::pay(&locks)).await.unwrap_err();
    assert_eq!(status(&error), "pending", "{error}");
    Ok(())
}
