use std::time::{Duration, Instant};

use zklock::{Lock, sqlx};
use zklock_fixtures::{
    Outcome, TryUntilAnswered,
    child::Child,
    process::{DATABASE, MODE, Process, SESSION, URL, tables},
    shared_store::{Storage, Store},
    soon,
};
use zklock_testkit::Signal;

zklock_fixtures::on_every_shared_store! {
    g08_the_lock_of_a_killed_process_is_freed_by_its_session_timeout
    g08_the_permit_of_a_killed_process_is_freed_by_its_session_timeout
    closing_hands_over_without_waiting_for_the_session_timeout
    g02_a_paused_process_cannot_commit_when_it_resumes
    g02_a_paused_process_cannot_commit_unfenced_when_it_resumes
}

/// How much longer than its session timeout the lock of a killed process may stay taken here. The
/// tests of the queue engine and of ZooKeeper's leases check the exact bound on a controlled clock.
const SLACK: Duration = Duration::from_secs(10);

struct Stage {
    storage: Storage,
    process: Process,
}

impl Stage {
    async fn set(store: Store) -> Outcome<Self> {
        let storage = store.create("dying").await?;
        let process = Process::open(&storage.url, &storage.database, Duration::from_secs(10)).await?;
        tables(&process).await?;
        Ok(Self { storage, process })
    }

    fn child(&self, role: &str, mode: &str, session: Duration) -> Outcome<Child> {
        let session = session.as_millis().to_string();
        let Storage { url, database, .. } = &self.storage;
        Child::start(role, &[(URL, url), (DATABASE, database), (SESSION, &session), (MODE, mode)])
    }
}

async fn g08_the_lock_of_a_killed_process_is_freed_by_its_session_timeout(store: Store) -> Outcome {
    let stage = Stage::set(store).await?;
    for (mode, fair) in [("fair", true), ("unfair", false)] {
        take_over_from_a_killed_process(
            &stage,
            mode,
            stage.process.locks.mutex(format!("/held/{mode}")).fair(fair),
        )
        .await?;
    }
    Ok(())
}

async fn g08_the_permit_of_a_killed_process_is_freed_by_its_session_timeout(store: Store) -> Outcome {
    let stage = Stage::set(store).await?;
    let lock = stage.process.locks.semaphore("/held/permit", 2).timeout(None);
    let living = lock.clone().acquire().await?;
    take_over_from_a_killed_process(&stage, "permit", lock).await?;
    Ok(living.release().await?)
}

async fn take_over_from_a_killed_process(stage: &Stage, mode: &str, lock: Lock) -> Outcome {
    let (session, lock) = (Duration::from_secs(6), lock.timeout(None));
    let holder = stage.child("hold", mode, session)?;
    holder.says("held")?;
    assert!(lock.clone().try_until_answered().await?.is_none());
    let waiter = tokio::spawn(lock.acquire());
    let killed = Instant::now();
    holder.signal(Signal::Kill)?;
    let guard = soon("the lock of the killed process", waiter).await??;
    let took = killed.elapsed();
    assert!(took <= session + SLACK, "it took {took:?}");
    Ok(guard.release().await?)
}

/// With a SQLite file on Linux, waiters can see that the holder's process has exited. They need not
/// wait for its session timeout.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn g08_a_local_process_that_has_exited_loses_its_sqlite_locks_at_once() -> Outcome {
    let stage = Stage::set(Store::Sqlite).await?;
    // This session timeout is far longer than the test's deadline.
    let holder = stage.child("hold", "fair", Duration::from_mins(10))?;
    holder.says("held")?;
    let lock = stage.process.locks.mutex("/held/fair").timeout(None);
    assert!(lock.clone().try_until_answered().await?.is_none());
    let waiter = tokio::spawn(lock.acquire());
    // Dropping the child kills it and reaps the process.
    drop(holder);
    soon("the lock of the killed process", waiter).await??.release().await?;
    Ok(())
}

async fn closing_hands_over_without_waiting_for_the_session_timeout(store: Store) -> Outcome {
    let stage = Stage::set(store).await?;
    // This session timeout is longer than the test's deadline.
    let session = Duration::from_mins(1);
    for (mode, fair) in [("fair", true), ("unfair", false)] {
        let lock = stage.process.locks.mutex(format!("/held/{mode}")).fair(fair).timeout(None);
        let mut holder = stage.child("hold", mode, session)?;
        holder.says("held")?;
        let waiter = tokio::spawn(lock.clone().acquire());
        holder.tell("close")?;
        let guard = soon("the lock of the closed handle", waiter).await??;
        holder.says("closed")?;
        guard.release().await?;
        lock.clone().try_until_answered().await?.expect("free").release().await?;
        holder.tell("end")?;
        holder.ends()?;
    }
    Ok(())
}

async fn g02_a_paused_process_cannot_commit_when_it_resumes(store: Store) -> Outcome {
    stopped(store, "fenced").await
}

async fn g02_a_paused_process_cannot_commit_unfenced_when_it_resumes(store: Store) -> Outcome {
    stopped(store, "unfenced").await
}

async fn stopped(store: Store, mode: &str) -> Outcome {
    let stage = Stage::set(store).await?;
    let mut late = stage.child("write", mode, Duration::from_secs(6))?;
    late.says("written")?;
    late.signal(Signal::Stop)?;
    // The stopped process loses its session, and the database's timeout rolls its transaction back.
    soon("the next holder's commit", stage.process.write("the next one")).await?;
    // The body returns as soon as the process resumes, before it can have noticed that the lock is
    // gone.
    late.tell("go on")?;
    late.signal(Signal::Continue)?;
    let refused = late.says("refused")?;
    let known = ["Lost", "Overrun", "Fenced", "NotCommitted", "TransactionEnded"];
    assert!(known.iter().any(|known| refused.contains(known)), "{refused}");
    late.says("wrote later")?;
    late.ends()?;
    let writers: Vec<String> =
        sqlx::query_scalar("SELECT writer FROM writes").fetch_all(&stage.process.pool).await?;
    assert_eq!(writers, ["the next one", "later"]);
    let value: i64 = sqlx::query_scalar("SELECT value FROM counter").fetch_one(&stage.process.pool).await?;
    assert_eq!(value, 2);
    Ok(())
}
