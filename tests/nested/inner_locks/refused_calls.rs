//! Tests of a refusal that follows the commit of a `requires_new` call. Errors such as `Fenced` normally promise that
//! nothing was committed, so zklock must attach the commit to them.

use std::{
    future::pending,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use zklock::{
    Error, is_retryable, may_have_committed,
    sqlx::{self, AssertSqlSafe, MySqlConnection, MySqlPool},
    zk_lock,
};
use zklock_fixtures::{Outcome, PATIENCE, Problem, patient, queued, soon, with_long_limits};
use zklock_testkit::{Proxy, Request};

use super::{Called, mariadb_url, read_committed, unnamed};

/// The assignment that makes a fence row look as if a newer holder had written it.
const NEWER_HOLDER: &str = "token = REPEAT(X'fe', 14)";

/// The assignment that makes a fence row look as if another lock store had written it.
const OTHER_STORE: &str = "ensemble = REPEAT(X'07', 16)";

type Shop = zklock_fixtures::Shop<sqlx::MySql>;

/// Opens a shop in which `/inner` has a fence row, and the key of `reserve` has been used for one item.
async fn open() -> Outcome<Shop> {
    open_with_grace(PATIENCE).await
}

async fn open_with_grace(grace: Duration) -> Outcome<Shop> {
    let url = mariadb_url().await?;
    let pool = read_committed::connect(&url).await?;
    sqlx::raw_sql("CREATE TABLE fees (id int); CREATE TABLE orders (id int)").execute(&pool).await?;
    let locks = with_long_limits(&url).grace(grace).pool(pool.clone()).await?;

    let shop = Shop::at(&url, locks, pool)?;
    reserve(&shop, "used", 1).await?;
    Ok(shop)
}

async fn change_inner_row(shop: &Shop, assignment: &str) -> Outcome {
    let update = format!("UPDATE zklock_fence SET {assignment} WHERE path = '/inner'");
    assert_eq!(sqlx::raw_sql(AssertSqlSafe(update)).execute(&shop.pool).await?.rows_affected(), 1);
    Ok(())
}

#[zk_lock(
    path = "/inner",
    once(name = "reserve", key = "{key}", same = "{items}"),
    locks = shop.locks,
    transactional(requires_new)
)]
async fn reserve(shop: &Shop, key: &str, items: u32, #[tx] _tx: &mut MySqlConnection) -> Called {
    Ok(())
}

#[zk_lock(path = "/fees", locks = shop.locks, transactional(requires_new))]
async fn charge_fee(shop: &Shop, #[tx] tx: &mut MySqlConnection) -> Called {
    sqlx::raw_sql("INSERT INTO fees VALUES (1)").execute(tx).await?;
    Ok(())
}

/// Runs an order that ends with the step `last`, and returns zklock's error.
async fn failed_order(shop: &Shop, is_charged: bool, last: impl AsyncFnOnce() -> Called) -> Error {
    let body = async |tx: &mut MySqlConnection| {
        sqlx::raw_sql("INSERT INTO orders VALUES (1)").execute(tx).await?;
        if is_charged {
            charge_fee(shop).await?;
        }
        last().await
    };

    match soon("the order", shop.locks.mutex("/orders").transaction(body)).await {
        Err(Problem::Lock(error)) => error,
        result => panic!("{result:?}"),
    }
}

/// Checks that an order which ends with the step `last` fails as `kind`, and that it reports its fee.
async fn check(shop: &Shop, kind: &str, last: impl AsyncFn() -> Called) -> Outcome {
    let without_fee = failed_order(shop, false, &last).await;
    assert_eq!((without_fee.kind(), may_have_committed(&without_fee)), (kind, false), "{without_fee}");

    let with_fee = failed_order(shop, true, &last).await;
    assert_eq!(with_fee.kind(), kind, "{with_fee}");
    assert!(may_have_committed(&with_fee) && !is_retryable(&with_fee), "{with_fee}");

    assert_eq!((shop.count("orders").await?, shop.count("fees").await?), (0, 1));
    Ok(())
}

#[tokio::test]
async fn g12_an_inner_call_with_a_refused_token_reports_an_earlier_fee() -> Outcome {
    for (assignment, kind) in [(NEWER_HOLDER, "fenced"), (OTHER_STORE, "foreign fence")] {
        let shop = open().await?;
        change_inner_row(&shop, assignment).await?;
        check(&shop, kind, async || reserve(&shop, "new", 1).await).await?;
    }
    Ok(())
}

#[tokio::test]
async fn g12_an_inner_call_with_a_reused_key_reports_an_earlier_fee() -> Outcome {
    let shop = open().await?;
    check(&shop, "key reused", async || reserve(&shop, "used", 2).await).await
}

#[tokio::test]
async fn g12_an_inner_call_that_loses_its_lock_reports_an_earlier_fee() -> Outcome {
    let shop = open().await?;
    let in_memory = patient("memory:").pool(MySqlPool::connect(&mariadb_url().await?).await?).await?;
    let lose_lock = async |_: &mut MySqlConnection| {
        let admin = in_memory.admin();
        admin.break_lock(&admin.show("/stock").await?.holders[0]).await?;
        pending::<Called>().await
    };

    let error =
        failed_order(&shop, true, async || in_memory.mutex("/stock").transaction(lose_lock).await).await;
    assert_eq!((error.kind(), shop.count("fees").await?), ("lost", 1), "{error}");
    assert!(may_have_committed(&error) && !is_retryable(&error), "{error}");
    Ok(())
}

#[tokio::test]
async fn g02_a_plain_lock_with_a_refused_token_commits_no_order() -> Outcome {
    for (assignment, kind) in [(NEWER_HOLDER, "fenced"), (OTHER_STORE, "config")] {
        let shop = open().await?;
        change_inner_row(&shop, assignment).await?;
        check(&shop, kind, async || unnamed(&shop.locks).await).await?;
    }
    Ok(())
}

/// An order whose first attempt has an unknown outcome, and whose second attempt charges a fee and is then refused.
struct RepeatedOrder {
    shop: Shop,
    proxy: Proxy,
    behind_proxy: MySqlPool,
    is_repeat: AtomicBool,
}

impl RepeatedOrder {
    /// Takes the lock between the two attempts, and lets the second one bypass the proxy.
    async fn reroute(&self) -> Outcome {
        queued(&self.shop.locks, "/orders", 1).await?;
        let between = self.shop.locks.mutex("/orders").acquire().await?;
        self.behind_proxy.set_connect_options(self.shop.options());
        Ok(between.release().await?)
    }

    #[zk_lock(
        path = "/orders",
        once(name = "place"),
        retry = 1,
        locks = self.shop.locks,
        transactional(pool = self.behind_proxy)
    )]
    async fn place(&self, #[tx] _tx: &mut MySqlConnection) -> anyhow::Result<()> {
        if self.is_repeat.swap(true, Ordering::SeqCst) {
            charge_fee(&self.shop).await?;
            unnamed(&self.shop.locks).await?;
        } else {
            queued(&self.shop.locks, "/orders", 2).await.unwrap();
            self.proxy.drop_request(Request::Commit, 1);
            self.proxy.refuse();
        }
        Ok(())
    }
}

/// The first attempt alone would invite a repeat with the same key, but that key does not cover the fee.
#[tokio::test]
async fn g12_an_unknown_outcome_invites_no_repeat_after_a_later_attempt_has_charged_a_fee() -> Outcome {
    // The first attempt cannot confirm the end of its transaction, so it keeps its lock for the whole grace period.
    let shop = open_with_grace(Duration::from_secs(1)).await?;
    change_inner_row(&shop, OTHER_STORE).await?;
    let proxy = Proxy::start(&shop.url).await?;
    let behind_proxy = MySqlPool::connect(&proxy.url(&shop.url)).await?;
    let order = RepeatedOrder { shop, proxy, behind_proxy, is_repeat: AtomicBool::new(false) };

    let (placed, rerouted) = soon("the order", async { tokio::join!(order.place(), order.reroute()) }).await;
    rerouted?;

    let error = placed.unwrap_err();
    assert_eq!(order.shop.count("fees").await?, 1, "{error}");
    assert!(may_have_committed(&*error) && !is_retryable(&*error), "{error}");
    Ok(())
}
