//! Waiters that are far from their turns leave the server alone, and still get their locks.

use std::time::{Duration, Instant};

use zklock::{Locks, zk_lock};
use zklock_fixtures::{
    Outcome, on, soon,
    store::{Store, at},
    until,
};
use zklock_testkit::Proxy;

on!(a_distant_waiter_polls_slowly_and_notices_that_all_others_have_left: postgres, mariadb);
async fn a_distant_waiter_polls_slowly_and_notices_that_all_others_have_left(store: Store) -> Outcome {
    // Create the tables, and 100 sessions that count as alive for an hour.
    at(&store.url).await?.close().await;
    store.add_dead(100, 1).await?;
    store.sql("UPDATE zklock_session SET lease = 3600000").await?;

    let proxy = Proxy::start(&store.url).await?;
    let locks = at(&proxy.url(&store.url)).await?;
    let start = Instant::now();
    let requests = proxy.count("COMMIT");
    let waiter = tokio::spawn(locks.mutex("/dead/1").wait(None).acquire());

    // The next waiter would poll at least every 25 ms. A slow machine only makes this take longer.
    until("15 requests", async || requests.seen() >= 15).await?;
    assert!(start.elapsed() >= Duration::from_secs(1), "{:?}", start.elapsed());
    assert!(!waiter.is_finished());

    store.sql("DELETE FROM zklock_line WHERE ticket < 0").await?;
    soon("the grant", waiter).await??.release().await?;
    Ok(())
}

on!(the_next_standby_of_a_job_polls_as_often_as_any_next_waiter: postgres, mariadb);
/// A standby that noticed its turn late would make the calls behind it miss a short `wait`.
async fn the_next_standby_of_a_job_polls_as_often_as_any_next_waiter(store: Store) -> Outcome {
    #[zk_lock(path = "/report", locks = locks, once_per = "366d", skip(has_run), timeout = "5m")]
    async fn report(locks: &Locks, has_run: &mut bool) -> Result<(), zklock::Error> {
        *has_run = true;
        Ok(())
    }

    let holder = at(&store.url).await?;
    let report_guard = holder.mutex("/report").acquire().await?;
    let orders_guard = holder.mutex("/orders").acquire().await?;

    let standby_proxy = Proxy::start(&store.url).await?;
    let standby_locks = at(&standby_proxy.url(&store.url)).await?;
    let waiter_proxy = Proxy::start(&store.url).await?;
    let waiter_locks = at(&waiter_proxy.url(&store.url)).await?;

    // Polls slow down as a wait gets longer, so the standby starts last.
    let has_waiter = async |path| holder.inspect(path).await.unwrap().len() == 2;
    let waiter = tokio::spawn(waiter_locks.mutex("/orders").wait(None).acquire());
    until("the waiter to join its queue", async || has_waiter("/orders").await).await?;

    let standby = tokio::spawn(async move {
        let mut has_run = false;
        Box::pin(report(&standby_locks, &mut has_run)).await?;
        Ok::<_, zklock::Error>(has_run)
    });
    until("the standby to join its queue", async || has_waiter("/report").await).await?;

    // The waiter's polls serve as the clock, because a slow machine delays the standby's polls as much.
    let standby_polls = standby_proxy.count("COMMIT");
    let waiter_polls = waiter_proxy.count("COMMIT");
    until("100 polls of the waiter", async || waiter_polls.seen() >= 100).await?;
    let polls = standby_polls.seen();
    assert!(polls >= 40, "the standby polled {polls} times while the waiter polled 100 times");

    report_guard.release().await?;
    let has_run = soon("the job", standby).await??;
    assert!(has_run);

    orders_guard.release().await?;
    soon("the grant", waiter).await??.release().await?;
    Ok(())
}
