//! A client may repeat a call with `once` after an overrun, unless a part of its work may have been committed.

use std::{
    future::pending,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use axum::response::IntoResponse as _;
use zklock::{Error, sqlx, zk_lock};
use zklock_fixtures::{Outcome, PATIENCE, Problem, early_commit, shop::run};

use super::{
    Connection, Database, Shop,
    payments::{insert_payment, open},
};

#[derive(Clone, Copy, Debug)]
enum Step {
    Nothing,
    Sql(&'static str),
    /// A call with `requires_new` commits on another database.
    InnerCommit,
}

#[derive(Clone, Copy, Debug)]
enum Slow {
    Body,
    JoinedCall,
}

#[derive(Debug)]
struct Plan {
    step: Step,
    slow: Slow,
    timeout: Duration,
    /// How often the slow part has begun.
    hangs: AtomicU32,
}

impl Plan {
    async fn hang(&self) -> Result<(), Problem> {
        self.hangs.fetch_add(1, Ordering::Relaxed);
        pending().await
    }
}

#[zk_lock(
    path = "/slow",
    once(name = "slow_payment", skip(other, plan)),
    retry = 3,
    timeout = if matches!(plan.slow, Slow::Body) { plan.timeout } else { PATIENCE },
    locks = shop.locks,
    transactional
)]
async fn pay(shop: &Shop, other: &Shop, plan: &Plan, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    insert_payment(tx, "key", 1).await?;
    match plan.step {
        Step::Nothing => {}
        Step::Sql(text) => run(tx, text).await?,
        Step::InnerCommit => Box::pin(audit(other)).await?,
    }

    match plan.slow {
        Slow::Body => plan.hang().await,
        Slow::JoinedCall => Box::pin(slow_step(shop, plan, tx)).await,
    }
}

#[zk_lock(path = "/audit", locks = shop.locks, transactional(requires_new))]
async fn audit(shop: &Shop, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    insert_payment(tx, "key", 1).await.map(drop)
}

#[zk_lock(path = "/slow", timeout = plan.timeout, locks = shop.locks, transactional)]
async fn slow_step(shop: &Shop, plan: &Plan, #[tx(join)] _tx: &mut Connection) -> Result<(), Problem> {
    plan.hang().await
}

/// Returns the error of a payment that has reached its slow part, and the number of payments that remain.
async fn overrun(step: Step, slow: Slow) -> Outcome<(Error, i64)> {
    let mut plan = Plan { step, slow, timeout: Duration::from_millis(400), hangs: AtomicU32::new(0) };
    let other = open().await?;
    loop {
        let shop = open().await?;
        let result = Box::pin(pay(&shop, &other, &plan)).await;
        let Err(Problem::Lock(error)) = result else { panic!("{plan:?}: {result:?}") };

        // A joined call cannot begin after an early commit. Otherwise the machine was too slow for the `timeout`.
        let hangs = plan.hangs.load(Ordering::Relaxed);
        if hangs == 0 && matches!(error, Error::Overrun { .. } | Error::Database { .. }) {
            plan.timeout *= 2;
            assert!(plan.timeout < PATIENCE, "{plan:?}: {error}");
            continue;
        }

        assert!(hangs <= 1, "`retry` has repeated {plan:?}");
        assert_eq!(zklock::is_retryable(&error), error.is_retryable(), "{plan:?}: {error}");
        let response = error.clone().into_response();
        assert_eq!(response.headers().contains_key("retry-after"), error.is_retryable(), "{plan:?}: {error}");
        return Ok((error, shop.count("payments").await?));
    }
}

#[tokio::test]
async fn g12_a_rolled_back_overrun_invites_a_repeat() -> Outcome {
    for slow in [Slow::Body, Slow::JoinedCall] {
        // A slow database may not confirm the rollback in time.
        let mut tries = 0;
        let (error, payments) = loop {
            let (error, payments) = overrun(Step::Nothing, slow).await?;
            tries += 1;
            if !error.may_have_committed() || tries == 5 {
                break (error, payments);
            }
        };

        assert!(matches!(error, Error::Overrun { .. }) && !error.may_have_committed(), "{slow:?}: {error}");
        assert!(error.is_retryable() && payments == 0, "{slow:?}: {error}");
        let message = error.to_string();
        assert!(message.contains("safe to retry") && !message.contains("INDEX"), "{message}");
    }
    Ok(())
}

#[tokio::test]
async fn g12_an_overrun_after_a_partial_commit_invites_no_repeat() -> Outcome {
    let mut steps = vec![Step::InnerCommit, Step::Sql(early_commit::<Database>())];
    if <Database as sqlx::Database>::NAME == "MySQL" {
        steps.push(Step::Sql("CREATE TABLE audit (id INT)"));
    }

    for step in steps {
        for slow in [Slow::Body, Slow::JoinedCall] {
            let (error, _) = overrun(step, slow).await?;
            assert!(!error.is_retryable() && error.may_have_committed(), "{step:?}, {slow:?}: {error}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn an_overrun_without_a_key_invites_no_repeat() -> Outcome {
    let shop = open().await?;
    let mut plan = Plan {
        step: Step::Nothing,
        slow: Slow::Body,
        timeout: Duration::from_millis(200),
        hangs: AtomicU32::new(0),
    };
    loop {
        match Box::pin(slow_step(&shop, &plan, &shop.pool)).await {
            Err(Problem::Lock(error @ Error::Overrun { .. })) => {
                assert!(!error.is_retryable(), "{error}");
                return Ok(());
            }
            Err(Problem::Lock(Error::Database { .. })) if plan.timeout < PATIENCE => plan.timeout *= 2,
            result => panic!("{result:?}"),
        }
    }
}
