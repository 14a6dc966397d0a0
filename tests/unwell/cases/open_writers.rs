//! Tests that a bare `until_commit` waits for a holder whose transaction is still open.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Barrier;
use zklock::{
    Error, Locks,
    sqlx::{self, Pool, pool::PoolOptions},
    zk_lock,
};
use zklock_fixtures::{Outcome, Problem, alone, log, soon, until};
use zklock_testkit::Request;

use super::{
    Connection, Database,
    shop::{Form, LONG, Shop, Then, number},
};

const COUNT: &str = "SELECT count(*) FROM entries";

/// Hides a connection from zklock.
struct Entries<'a>(&'a mut Connection);

#[zk_lock(path = "/account", until_commit, wait = wait, timeout = LONG, locks = shop.locks)]
async fn count_hidden(shop: &Shop, wait: Duration, entries: Entries<'_>) -> Result<i64, Problem> {
    Ok(number(entries.0, COUNT).await?)
}

#[zk_lock(path = "/account", until_commit, wait = wait, timeout = LONG, locks = shop.locks)]
async fn count_visible(shop: &Shop, wait: Duration, tx: &mut Connection) -> Result<i64, Problem> {
    Ok(number(tx, COUNT).await?)
}

#[zk_lock(path = "/report", timeout = LONG, locks = shop.locks, transactional(pool = shop.pool, isolation = "read committed"))]
async fn report(
    shop: &Shop,
    wait: Duration,
    is_hidden: bool,
    #[tx] tx: &mut Connection,
) -> Result<i64, Problem> {
    if is_hidden { count_hidden(shop, wait, Entries(tx)).await } else { count_visible(shop, wait, tx).await }
}

#[tokio::test]
async fn g04_a_bare_until_commit_sees_the_commit_of_an_open_writer() -> Outcome {
    for (form, is_hidden) in
        [(Form::UntilCommitOnce, true), (Form::UntilCommitOnce, false), (Form::Joined, true)]
    {
        // On InnoDB, a call with a visible connection writes the fence row, and waits for it in the server.
        if !is_hidden && <Database as sqlx::Database>::NAME == "MySQL" {
            continue;
        }
        let shop = Shop::open().await?;
        shop.own(0, Then::Succeed).await?;
        let mut writer = shop.direct.begin().await?;
        shop.call(form, &mut writer, 1, Then::Succeed).await?;

        let refused = report(&shop, Duration::ZERO, is_hidden).await;
        assert!(matches!(refused, Err(Problem::Lock(Error::Busy { .. }))), "{form:?}: {refused:?}");

        let fallback = report_after(&shop, Then::Decline).await;
        assert!(matches!(fallback, Err(Problem::Lock(Error::Busy { .. }))), "{form:?}: {fallback:?}");

        let checks = shop.proxy.count(Request::Any);
        let commit = async {
            until("the report to wait", async || checks.seen() > 20).await?;
            // The writer can lock its path again meanwhile.
            shop.locks.mutex("/account").acquire().await?.release().await?;
            Outcome::Ok(writer.commit().await?)
        };
        let (count, committed) = tokio::join!(soon("the report", report(&shop, LONG, is_hidden)), commit);
        committed?;
        assert_eq!(count?, 2, "{form:?}");
    }
    Ok(())
}

#[zk_lock(path = "/report", timeout = LONG, locks = shop.locks, transactional)]
async fn report_after(shop: &Shop, then: Then, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
    assert_eq!(shop.call(Form::Joined, tx, 1, then).await.is_ok(), then == Then::Succeed);
    count_hidden(shop, Duration::ZERO, Entries(tx)).await
}

#[tokio::test]
async fn a_bare_until_commit_does_not_wait_for_its_own_transaction() -> Outcome {
    let shop = Shop::open().await?;
    assert_eq!(report_after(&shop, Then::Decline).await?, 0);
    assert_eq!(report_after(&shop, Then::Succeed).await?, 1);
    Ok(())
}

#[tokio::test]
async fn a_bare_until_commit_warns_if_it_gets_no_second_connection() -> Outcome {
    if !alone() {
        return Ok(());
    }
    log::start();
    let shop = Shop::open().await?;
    shop.own(0, Then::Succeed).await?;
    shop.proxy.refuse();

    assert_eq!(report(&shop, LONG, true).await?, 1);
    assert!(log::count(&["a call with a bare `until_commit` had no second connection"]) > 0);
    Ok(())
}

#[tokio::test]
async fn g04_failed_checks_do_not_end_the_wait_for_a_writer_that_was_found() -> Outcome {
    let shop = Shop::open().await?;
    shop.own(0, Then::Succeed).await?;
    let mut writer = shop.direct.begin().await?;
    shop.call(Form::Joined, &mut writer, 1, Then::Succeed).await?;

    // The proxy lets the first checks find the writer, and then cuts the connections of several in a row.
    let is_mysql = <Database as sqlx::Database>::NAME == "MySQL";
    let check = if is_mysql { "LOCK IN SHARE MODE" } else { "zklock.row_wait" };
    let cuts: Vec<_> = (8..=14).map(|nth| shop.proxy.drop_request(check, nth)).collect();
    let commit = async {
        for cut in &cuts {
            cut.fired().await?;
        }
        Outcome::Ok(writer.commit().await?)
    };
    let read = async {
        let count = soon("the report", report(&shop, LONG, true)).await?;
        assert_eq!(count, 2, "the report has passed the open writer");
        Outcome::Ok(())
    };
    tokio::try_join!(read, commit).map(drop)
}

#[zk_lock(path = "/report", timeout = LONG, locks = shop.locks, transactional(unfenced))]
async fn report_unfenced(shop: &Shop, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
    count_visible(shop, Duration::ZERO, tx).await
}

#[tokio::test]
async fn a_bare_until_commit_in_an_unfenced_call_warns_of_a_known_writer() -> Outcome {
    log::start();
    let shop = Shop::open().await?;
    let mut writer = shop.direct.begin().await?;
    shop.call(Form::UntilCommitOnce, &mut writer, 1, Then::Succeed).await?;
    writer.commit().await?;

    assert_eq!(report_unfenced(&shop).await?, 1);
    assert_eq!(log::count(&["two functions lock the same template", module_path!()]), 1);
    Ok(())
}

#[zk_lock(path = "/account", until_commit, timeout = LONG, locks = locks)]
async fn check_account(locks: &Locks, entries: Entries<'_>) -> Result<i64, Problem> {
    Ok(number(entries.0, COUNT).await?)
}

/// Waits twice at `barrier`, and then needs a second connection.
#[zk_lock(path = "/import/{id}", timeout = LONG, locks = locks, transactional(pool = pool))]
async fn import(
    id: usize,
    locks: &Locks,
    pool: &Pool<Database>,
    barrier: &Barrier,
    #[tx] tx: &mut Connection,
) -> Result<i64, Problem> {
    barrier.wait().await;
    barrier.wait().await;
    check_account(locks, Entries(tx)).await
}

#[tokio::test]
async fn g04_a_frozen_server_does_not_keep_a_healthy_one_from_checking_its_writers() -> Outcome {
    const IMPORTS: usize = 6;

    let healthy = Shop::open().await?;
    healthy.own(0, Then::Succeed).await?;
    let mut writer = healthy.direct.begin().await?;
    healthy.call(Form::Joined, &mut writer, 1, Then::Succeed).await?;

    // Each import has a full pool of its own, and all pools lead to one address.
    let frozen = Shop::open().await?;
    let mut tenants = Vec::new();
    for _ in 0..IMPORTS {
        let options = (*frozen.pool.connect_options()).clone();
        tenants.push((Locks::memory(), PoolOptions::new().max_connections(1).connect_with(options).await?));
    }

    let barrier = Barrier::new(IMPORTS + 1);
    let imports = tenants.iter().enumerate().map(|(id, (locks, pool))| import(id, locks, pool, &barrier));
    let mut imports = Box::pin(join_all(imports));
    let freeze = async {
        barrier.wait().await;
        let accepted = frozen.proxy.accepted();
        let requests = [1, 2, 3, 4].map(|nth| frozen.proxy.hold_request(Request::Any, nth));
        barrier.wait().await;

        for request in &requests {
            request.fired().await?;
        }
        Outcome::Ok(accepted)
    };

    // The imports are not polled afterwards, so their time limits cannot free anything.
    let accepted = tokio::select! {
        accepted = freeze => accepted?,
        results = &mut imports => panic!("{results:?}"),
    };

    let refused = report(&healthy, Duration::ZERO, true).await;
    assert!(matches!(refused, Err(Problem::Lock(Error::Busy { .. }))), "{refused:?}");
    assert_eq!(frozen.proxy.accepted() - accepted, 4, "one server gets four connections outside its pools");
    Ok(())
}
