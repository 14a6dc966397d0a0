//! Runs the code of `docs/start/shop.md` on PostgreSQL. Each module is one block of that page.

#![allow(unreachable_pub, reason = "the modules have the visibility that the page shows")]

mod checkout;
mod nightly;
mod payout;

use std::process::{self, Command};

use axum::{Router, routing::get};
use futures_util::future::join_all;
use sqlx::PgPool;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};
use zklock::Locks;
use zklock_fixtures::{Outcome, PATIENCE, alone, empty, in_time};

use self::{checkout::checkout, nightly::report, payout::payout};

const PAGE: &str = include_str!("../../../docs/start/shop.md");

/// Account 0 is the buyer. The sellers fill more than one batch of the payout.
const ROWS: &str = "
    INSERT INTO accounts VALUES (0, 1000, false);
    INSERT INTO accounts SELECT generate_series(1, 260), 10, true;
    INSERT INTO stock VALUES (7, 8)";

/// Returns the page's blocks of code in one language.
fn blocks(language: &str) -> Vec<&'static str> {
    PAGE.split("```").filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

async fn database() -> Outcome<PgPool> {
    let pool = PgPool::connect(&empty::postgres().await?.0).await?;
    sqlx::raw_sql(blocks("sql")[0]).execute(&pool).await?;
    sqlx::raw_sql(ROWS).execute(&pool).await?;
    Ok(pool)
}

async fn instances(pool: &PgPool) -> Outcome<[Locks; 2]> {
    let builder = || Locks::database(pool.clone()).session_timeout(PATIENCE).default_timeout(PATIENCE);
    Ok([builder().await?, builder().await?])
}

async fn number(pool: &PgPool, query: &'static str) -> Outcome<i64> {
    Ok(sqlx::query_scalar(query).fetch_one(pool).await?)
}

#[test]
fn the_page_shows_the_tested_code() {
    let modules = [include_str!("checkout.rs"), include_str!("nightly.rs"), include_str!("payout.rs")];
    assert_eq!(blocks("rust,no_run"), modules);
}

#[tokio::test]
async fn a_refused_checkout_writes_nothing_and_a_repeated_one_pays_once() -> Outcome {
    let pool = database().await?;
    let [first, second] = instances(&pool).await?;

    let error = first.scope(checkout("a", 0, 1, 7, 1001)).await.unwrap_err();
    assert_eq!(error.to_string(), "insufficient funds");
    assert_eq!(first.scope(checkout("a", 0, 1, 7, 300)).await?, 700);
    assert_eq!(second.scope(checkout("a", 0, 1, 7, 300)).await?, 700);

    assert_eq!(number(&pool, "SELECT units FROM stock").await?, 7);
    assert_eq!(number(&pool, "SELECT cents FROM accounts WHERE id = 1").await?, 310);
    Ok(())
}

#[tokio::test]
async fn a_payout_beside_checkouts_keeps_every_cent() -> Outcome {
    let pool = database().await?;
    let instances = instances(&pool).await?;

    let checkouts = (1..=10).zip(instances.iter().cycle()).map(async |(seller, locks)| {
        locks.scope(checkout(&format!("key-{seller}"), 0, seller, 7, 100)).await
    });
    let payouts = instances.iter().map(|locks| locks.scope(payout(pool.clone())));
    let (checkouts, payouts) = tokio::join!(join_all(checkouts), join_all(payouts));

    let refusals: Vec<_> = checkouts.iter().filter_map(|result| result.as_ref().err()).collect();
    assert_eq!(refusals.iter().map(ToString::to_string).collect::<Vec<_>>(), ["sold out"; 2]);
    assert!(payouts.iter().all(Result::is_ok), "{payouts:?}");
    assert_eq!(number(&pool, "SELECT cents FROM accounts WHERE id = 0").await?, 200);
    assert_eq!(number(&pool, "SELECT count(DISTINCT seller) FROM payouts").await?, 260);
    let total = "SELECT (SELECT sum(cents) FROM accounts)::int8 + (SELECT sum(cents) FROM payouts)::int8";
    assert_eq!(number(&pool, total).await?, 3600);
    Ok(())
}

#[tokio::test]
async fn the_server_runs_a_called_job_once_and_ends_at_sigterm() -> Outcome {
    // The service installs its `Locks`, and handlers for signals.
    if !alone() {
        return Ok(());
    }
    let pool = database().await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut client = TcpStream::connect(listener.local_addr()?).await?;
    let report_twice = async || format!("{:?} {:?}", report().await, report().await);
    let app = Router::new().route("/", get(report_twice));
    let server = tokio::spawn(nightly::serve(pool.clone(), listener, app));

    let mut response = String::new();
    client.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
    in_time(client.read_to_string(&mut response)).await?;
    assert!(response.ends_with("Ok(()) Ok(())"), "{response}");
    // The two calls can fall on both sides of 03:00, so the test counts the reports of one day.
    let per_day = "SELECT count(*) FROM reports WHERE cents = 3600 GROUP BY day";
    assert_eq!(number(&pool, per_day).await?, 1);

    assert!(Command::new("kill").args(["-TERM", &process::id().to_string()]).status()?.success());
    in_time(server).await??;
    Ok(())
}
