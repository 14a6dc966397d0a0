//! Runs `examples/scheduled_job.rs` on three instances, with each supported scheduler.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::{Notify, mpsc};
use zklock::sqlx;
use zklock_fixtures::{Outcome, soon};

use crate::sqlite::{create, pool};

#[allow(dead_code, reason = "its `main` is not called")]
#[path = "../../examples/scheduled_job.rs"]
mod example;

#[tokio::test(flavor = "multi_thread")]
async fn g14_a_job_runs_once_for_each_due_time_with_every_scheduler() -> Outcome {
    tokio::try_join!(three_instances("interval"), three_instances("cron"), three_instances("apalis"))
        .map(drop)
}

/// Two instances start together. The third starts after the first report, with a clock that is three seconds behind.
async fn three_instances(scheduler: &str) -> Outcome {
    let url = create().await?;
    let observer = pool(&url, 1).await?;
    let (answer, mut answers) = mpsc::unbounded_channel();
    let instance = async |number: u32, behind: u64| {
        let (locks, answer) = (example::start(pool(&url, 1).await?).await?, answer.clone());
        // Simulate a slow clock by subtracting from the due time. The period is one second, so a
        // clock that is whole seconds behind fires at the same moments, but for earlier due times.
        let job = move |due: u64| {
            let (call, answer) = (locks.scope(example::report(due - behind, number)), answer.clone());
            async move { drop(answer.send((due - behind, number, call.await))) }
        };
        Outcome::Ok(example::schedule(scheduler, 1, job).await?)
    };
    let reported = Notify::new();
    let check = async {
        let mut asked: BTreeMap<u64, BTreeSet<u32>> = BTreeMap::new();
        while asked.values().filter(|instances| instances.len() == 3).count() < 2 {
            let (due, number, author) = answers.recv().await.ok_or("the instances have ended")?;
            let authors = sqlx::query_scalar("SELECT author FROM reports WHERE due = $1");
            let authors: Vec<u32> = authors.bind(i64::try_from(due)?).fetch_all(&observer).await?;
            assert_eq!(authors, [author?], "{scheduler}: the reports of {due}");
            asked.entry(due).or_default().insert(number);
            reported.notify_one();
        }
        Ok(())
    };
    let late = async {
        reported.notified().await;
        instance(3, 3).await
    };
    tokio::select! {
        checked = soon("two due times for which all have fired", check) => checked,
        ended = async { tokio::try_join!(instance(1, 0), instance(2, 0), late) } => panic!("{scheduler}: {ended:?}"),
    }
}
