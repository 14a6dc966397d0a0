//! A contended call first waits briefly in the database, and then joins the queue table.
//!
//! The brief wait ends after a fixed time. A test that needs a waiter inside the database therefore
//! repeats its steps on new accounts until it has caught one there.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use sqlx::{Pool, pool::PoolOptions};
use tokio::task::JoinSet;
use zklock::{Error, zk_lock};
use zklock_fixtures::{Outcome, Problem, queued, soon};

use super::{
    Database, create,
    payer::{Connection, Form, NEVER_CAUGHT, Payer, ROUNDS, WAITERS, assert_no_named_lock, entries, record},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_gets_a_transaction_lock_and_is_not_shown_as_the_holder() -> Outcome {
    let (url, _server) = create().await?;
    let (holder, other) = (Payer::create(&url).await?, Payer::open(&url, "waiter", 10).await?);
    for id in ROUNDS {
        let (held, waiter) = (holder.hold([id, id]).await?, other.clone());
        let call = tokio::spawn(async move { waiter.pay_unfairly(id).await });
        let waits = holder.waiter(id).await?;
        let listed = format!("{:?}", holder.locks.inspect(format!("/accounts/{id}")).await?);
        let busy = holder.pay(id, Some(Duration::ZERO)).await;
        held.release().await?;
        if (waits, call.await??) == (Form::Transaction, Form::Transaction) {
            assert!(listed.contains("\"holder\"") && !listed.contains("\"waiter\""), "{listed}");
            assert!(!format!("{busy:?}").contains("waiter"), "{busy:?}");
            return Ok(());
        }
    }
    Err(NEVER_CAUGHT.into())
}

#[tokio::test(flavor = "multi_thread")]
async fn g09_the_calls_of_a_process_keep_their_order_in_the_database_and_in_the_table() -> Outcome {
    let (url, _server) = create().await?;
    let (holder, other) = (Payer::create(&url).await?, Payer::open(&url, "waiter", 10).await?);
    // The holder lets go at once, in the middle of the brief wait, and around its end.
    for (id, millis) in (1..).zip([0, 20, 40, 45, 50, 55]) {
        let held = holder.hold([id, id]).await?;
        let pay = || other.pay(id, None);
        let release = async {
            tokio::time::sleep(Duration::from_millis(millis)).await;
            held.release().await
        };
        let (one, two, three, four, five, released) =
            tokio::join!(biased; pay(), pay(), pay(), pay(), pay(), release);
        released?;
        assert_eq!([one?, two?, three?, four?, five?], [0, 1, 2, 3, 4], "after {millis} ms");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g09_a_new_call_does_not_get_ahead_of_another_process_in_the_table() -> Outcome {
    let (url, _server) = create().await?;
    let (holder, other) = (Payer::create(&url).await?, Payer::open(&url, "waiter", 10).await?);
    let held = holder.hold([1, 1]).await?;
    let first = tokio::spawn(async move { other.pay(1, None).await });
    queued(&holder.locks, "/accounts/1", 2).await?;
    let (later, released) = tokio::join!(biased; holder.pay(1, None), held.release());
    released?;
    assert_eq!((first.await??, later?), (0, 1));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g13_a_wait_that_runs_out_is_busy_and_keeps_its_connection() -> Outcome {
    let (url, _server) = create().await?;
    let holder = Payer::create(&url).await?;
    let (other, logins) = counting_logins(&url).await?;
    let (held, wait) = (holder.hold([1, 1]).await?, Duration::from_millis(200));
    for _ in ROUNDS {
        let (before, asked) = (logins.load(Ordering::SeqCst), Instant::now());
        let busy = other.pay(1, Some(wait)).await;
        assert!(asked.elapsed() >= wait && busy.is_err(), "{busy:?}");
        // On a busy machine, the attempt can time out, or the reply with the holder can come too late.
        if let Err(Problem::Lock(Error::Busy { holder: Some(name), .. })) = busy
            && before > 0
            && (before, 4) == (logins.load(Ordering::SeqCst), other.pool.size())
        {
            assert!(name.starts_with("holder"), "{name}");
            return held.release().await;
        }
    }
    Err("each call lost a connection or did not name the holder".into())
}

#[tokio::test(flavor = "multi_thread")]
async fn g08_a_thousand_cancelled_waiters_leave_nothing_behind() -> Outcome {
    let (url, _server) = create().await?;
    let holder = Payer::create(&url).await?;
    let (other, logins) = counting_logins(&url).await?;
    let held = holder.hold([1, 1]).await?;
    for round in 0..50 {
        let mut calls = JoinSet::new();
        for _ in 0..20 {
            let other = other.clone();
            calls.spawn(async move { other.pay(1, None).await });
        }
        // The calls are cancelled in memory, in the database and in the table.
        tokio::time::sleep(Duration::from_millis(round % 10 * 7)).await;
        calls.shutdown().await;
    }
    holder.until_none(WAITERS).await?;
    holder.until_none(&entries(1)).await?;
    held.release().await?;
    assert_eq!(holder.payments().await?, 0);
    assert!(logins.load(Ordering::SeqCst) < 25, "cancelled calls closed their connections");
    assert_no_named_lock(&holder).await
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_use_at_most_half_of_the_pool() -> Outcome {
    let (url, _server) = create().await?;
    let holder = Payer::create(&url).await?;
    for (size, limit) in [(1, 0), (2, 1), (10, 5)] {
        let other = Payer::open(&url, "waiter", size).await?;
        let (mut calls, mut held) = (JoinSet::new(), Vec::new());
        for id in 0..10 {
            held.push(holder.hold([id, id]).await?);
        }
        for id in 0..10 {
            let other = other.clone();
            calls.spawn(async move { other.pay_unfairly(id).await });
        }
        while holder.count("SELECT count(*) FROM zklock_line").await? < 10 {
            let waiters = holder.count(WAITERS).await?;
            assert!(waiters <= limit, "{waiters} waiters in a pool of {size}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        for held in held {
            held.release().await?;
        }
        calls.join_all().await.into_iter().try_for_each(|paid| paid.map(drop))?;
    }
    assert_eq!(holder.payments().await?, 30);
    Ok(())
}

#[zk_lock(path = "/accounts/1", locks = payer.locks, transactional)]
async fn pay_and_borrow(payer: &Payer, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
    let _second = payer.pool.acquire().await?;
    record(1, tx).await
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_leave_a_second_connection_for_the_body() -> Outcome {
    let (url, _server) = create().await?;
    let (holder, mut calls) = (Payer::create(&url).await?, JoinSet::new());
    for size in [2, 10] {
        let payer = Payer::open(&url, "borrower", size).await?;
        for _ in 0..20 {
            let payer = payer.clone();
            calls.spawn(async move { pay_and_borrow(&payer).await });
        }
    }
    // A pool of one has no second connection. Its call must time out, and must not block the others.
    // The limit leaves a slow machine time for BEGIN.
    let pool = PoolOptions::new().max_connections(1).connect(&url).await?;
    let single = Payer::with(pool, |locks| locks.default_timeout(Duration::from_secs(6))).await?;
    let stuck = soon("the timeout", pay_and_borrow(&single)).await;
    assert!(matches!(stuck, Err(Problem::Lock(zklock::Error::Overrun { .. }))), "{stuck:?}");
    pay_and_borrow(&holder).await?;
    calls.join_all().await.into_iter().try_for_each(|paid| paid.map(drop))?;
    assert_eq!(holder.payments().await?, 41);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_brief_wait_a_call_joins_the_table_at_once() -> Outcome {
    let (url, _server) = create().await?;
    let holder = Payer::create(&url).await?;
    let other = Payer::with(Pool::connect(&url).await?, |locks| locks.wait_in_database(false)).await?;
    other.pay(2, None).await?;
    let held = holder.hold([1, 1]).await?;
    let call = tokio::spawn(async move { other.pay_unfairly(1).await });
    assert_eq!(holder.waiter(1).await?, Form::Queue);
    held.release().await?;
    assert_eq!(call.await??, Form::Queue);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g07_contended_paths_do_not_cost_the_lease() -> Outcome {
    let (url, _server) = create().await?;
    keeps_a_guard_beside_contended_paths(&url).await
}

/// Two instances contend for five paths for longer than a lease, while one of them holds a guard.
pub(super) async fn keeps_a_guard_beside_contended_paths(url: &str) -> Outcome {
    let (holder, session) = (Payer::create(url).await?, Duration::from_secs(6));
    let other = Payer::with(Pool::connect(url).await?, |locks| locks.session_timeout(session)).await?;
    let guard = other.locks.mutex("/leader").timeout(None).acquire().await?;
    let (end, mut calls) = (Instant::now() + session, JoinSet::new());
    for (id, payer) in (0..10).zip([&holder, &other].into_iter().cycle().cloned()) {
        calls.spawn(async move {
            let mut paid = 0;
            while Instant::now() < end {
                pay_slowly(&payer, id % 5).await?;
                paid += 1;
            }
            Ok::<_, Problem>(paid)
        });
    }
    let paid: Result<i64, _> = calls.join_all().await.into_iter().sum();
    assert!(guard.is_held());
    assert_eq!(holder.payments().await?, paid?);
    Ok(())
}

#[zk_lock(path = "/accounts/{id}", fair = false, locks = payer.locks, transactional)]
async fn pay_slowly(payer: &Payer, id: i64, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
    tokio::time::sleep(Duration::from_millis(100)).await;
    record(id, tx).await
}

/// Opens an instance with four connections, and counts the logins of its pool.
async fn counting_logins(url: &str) -> Outcome<(Arc<Payer>, Arc<AtomicUsize>)> {
    let logins = Arc::new(AtomicUsize::new(0));
    let counter = logins.clone();
    let pool =
        PoolOptions::<Database>::new().min_connections(4).max_connections(4).after_connect(move |_, _| {
            counter.fetch_add(1, Ordering::SeqCst);
            Box::pin(async { Ok(()) })
        });
    Ok((Payer::with(pool.connect(url).await?, |locks| locks.identity("waiter")).await?, logins))
}
