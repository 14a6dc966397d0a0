//! Long lists and long takeovers share a budget for PostgreSQL's lock table.

use std::{ops::Range, sync::Arc, time::Duration};

use sqlx::{Postgres, Transaction};
use zklock::Error;
use zklock_fixtures::{Outcome, Problem, patient, queued, soon, until};

use super::{
    Server,
    lists::{Open, commit_nothing, list, path},
    payer::{Form, NAMED_LOCKS, Payer},
};

/// Starts a server with the default size of the lock table, which gives a budget of 65 shares.
async fn start() -> Outcome<(Server, Arc<Payer>)> {
    let server = Server::builder().max_connections(100).start().await?;
    let payer = Payer::open(&server.create_database("budget").await?, "payer", 40).await?;
    Ok((server, payer))
}

/// Opens lists of new paths with all 65 shares. Their accounts are below 10,000.
async fn spend_budget(payer: &Payer) -> Outcome<Vec<Open>> {
    let mut lists = Vec::new();
    for (first, count) in (0..).step_by(1000).zip([250, 250, 250, 250, 96]) {
        lists.push(Open::with_transaction_locks(list(&payer.locks, first..first + count), first).await?);
    }
    Ok(lists)
}

/// Begins a transaction whose own advisory locks fill half of the lock table.
async fn fill_half(payer: &Payer) -> Outcome<Transaction<'static, Postgres>> {
    let mut tx = payer.pool.begin().await?;
    sqlx::query("SELECT pg_advisory_xact_lock(generate_series(1, 3200))").execute(&mut *tx).await?;
    Ok(tx)
}

async fn take_over(
    payer: &Payer,
    ids: Range<i64>,
    wait: Duration,
    tx: &mut Transaction<'static, Postgres>,
) -> Result<(), Error> {
    list(&payer.locks, ids).wait(wait).until_commit(&mut **tx).await.map(drop)
}

const LONG: Duration = Duration::from_mins(1);

#[tokio::test(flavor = "multi_thread")]
async fn beyond_the_budget_a_long_list_uses_the_queue() -> Outcome {
    let (_server, payer) = start().await?;
    let mut lists = spend_budget(&payer).await?;
    let locks_of_lists = payer.count(NAMED_LOCKS).await?;
    assert!(locks_of_lists < 3400, "{locks_of_lists}");

    for ids in [10_000..10_017, 11_000..11_250] {
        lists.push(Open::begin(list(&payer.locks, ids.clone()), ids.start).await?);
        assert_eq!(lists.last().map(|open| open.form), Some(Form::Queue), "{ids:?}");
    }
    Open::with_transaction_locks(list(&payer.locks, 12_000..12_016), 12_000).await?.commit().await?;

    lists.remove(0).commit().await?;
    lists.push(Open::with_transaction_locks(list(&payer.locks, 13_000..13_250), 13_000).await?);

    for open in lists {
        open.commit().await?;
    }
    payer.until_none(NAMED_LOCKS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn beyond_the_budget_a_long_takeover_waits_and_then_gets_busy() -> Outcome {
    let (_server, payer) = start().await?;
    let lists = spend_budget(&payer).await?;

    // One takeover may exceed the budget, so that takeovers which grow cannot all wait for each other.
    let mut first = payer.pool.begin().await?;
    take_over(&payer, 10_000..10_017, LONG, &mut first).await?;
    take_over(&payer, 10_017..10_250, LONG, &mut first).await?;

    let assert_busy = |result: Result<(), Error>| {
        let Err(Error::Busy { holder: Some(holder), .. }) = result else { panic!("{result:?}") };
        assert!(holder.contains("max_locks_per_transaction"), "{holder}");
    };
    let short = Duration::from_millis(20);
    let mut second = payer.pool.begin().await?;
    assert_busy(take_over(&payer, 11_000..11_017, short, &mut second).await);

    let filler = fill_half(&payer).await?;
    for id in 11_000..11_016 {
        take_over(&payer, id..id + 1, LONG, &mut second).await?;
    }
    assert_busy(take_over(&payer, 11_016..11_017, short, &mut second).await);

    let pid: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut *second).await?;
    let attempts = format!(
        "SELECT count(*) FROM pg_stat_activity WHERE pid = {pid} AND query LIKE '%max_locks_per_transaction%'"
    );
    let make_room = async {
        until("an attempt", async || payer.count(&attempts).await.is_ok_and(|count| count == 1)).await?;
        filler.rollback().await?;
        for open in lists {
            open.commit().await?;
        }
        Outcome::Ok(())
    };
    let waiting = take_over(&payer, 11_016..11_250, LONG, &mut second);
    let (taken, freed) = soon("the takeover", async { tokio::join!(waiting, make_room) }).await;
    taken?;
    freed
}

/// The waiters have all shares, but their paths take no room in the lock table yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_takeover_grows_while_long_takeovers_wait_for_its_path() -> Outcome {
    let (_server, payer) = start().await?;
    let mut holder = payer.pool.begin().await?;
    take_over(&payer, 0..1, LONG, &mut holder).await?;

    let mut waiters = Vec::new();
    for position in 2..=6 {
        let waiter = payer.clone();
        waiters.push(tokio::spawn(async move {
            let mut tx = waiter.pool.begin().await?;
            take_over(&waiter, 0..250, LONG, &mut tx).await?;
            Ok::<_, Problem>(tx.commit().await?)
        }));
        queued(&payer.locks, &path(0), position).await?;
    }

    let wait = Duration::from_secs(10);
    for ids in [1..16, 16..17, 17..250] {
        take_over(&payer, ids, wait, &mut holder).await?;
    }
    holder.commit().await?;

    for waiter in waiters {
        soon("a waiter", waiter).await??;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn all_databases_of_a_server_have_one_budget() -> Outcome {
    let (server, payer) = start().await?;
    let filler = fill_half(&payer).await?;

    let tenant = Payer::open(&server.create_database("tenant").await?, "tenant", 4).await?;
    let first = Open::begin(list(&tenant.locks, 0..17), 0).await?;
    assert_eq!(first.form, Form::Queue);
    first.commit().await?;

    filler.rollback().await?;
    Open::with_transaction_locks(list(&tenant.locks, 0..17), 0).await?.commit().await
}

/// If two schemas have a fence table, a fenced transaction also holds an advisory lock for each of its rows.
#[tokio::test(flavor = "multi_thread")]
async fn g13_a_list_keeps_its_wait_beside_a_second_fence_table() -> Outcome {
    let (url, _server) = super::create().await?;
    let payer = Payer::create(&url).await?;
    let locks = patient("memory:").pool(payer.pool.clone()).await?;
    commit_nothing(list(&locks, 0..100)).await?;
    sqlx::raw_sql("CREATE SCHEMA other; CREATE TABLE other.zklock_fence ()").execute(&payer.pool).await?;

    let mut earlier = payer.pool.begin().await?;
    let write = "UPDATE zklock_fence SET writer = attempt WHERE path = $1 \
                 RETURNING pg_advisory_xact_lock(hashtextextended(path, 7811041735130238))";
    sqlx::query(write).bind(path(50)).execute(&mut *earlier).await?;

    let call = commit_nothing(list(&locks, 0..100).wait(Duration::from_millis(300)));
    let refused = soon("the end of the wait", call).await;
    assert!(matches!(refused, Err(Problem::Lock(Error::Busy { .. }))), "{refused:?}");

    earlier.rollback().await?;
    Ok(commit_nothing(list(&locks, 0..100)).await?)
}
