//! Moves a service's locks into its database, following the steps in `docs/operating/recovery.md`.

use std::{env, time::Duration};

use sqlx::PgConnection;
use zklock::{Error, Locks, zk_lock};
use zklock_fixtures::{
    Outcome, Problem,
    child::{Child, hear, say},
    process::{DATABASE, MODE, Process, URL, tables},
    shared_store::Store,
    size, soon,
};
use zklock_testkit::ZooKeeper;

const SESSION: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn g02_after_a_move_with_a_stop_the_old_store_stays_refused() -> Outcome {
    for is_memory in [false, true] {
        let storage = Store::ZooKeeper.create("moving").await?;
        let url = if is_memory { "memory:" } else { &storage.url };
        let new = Process::open(&storage.database, &storage.database, SESSION).await?;
        tables(&new).await?;
        let mut counted = stop(start("old", url, &storage.database)?)?;
        new.locks.adopt_fence(&new.pool, None).await?;
        counted += stop(start("new", url, &storage.database)?)?;
        has_moved(&new, url, &storage.database, counted).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g01_old_and_new_processes_count_exactly_beside_one_that_takes_both_locks() -> Outcome {
    for has_chroot in [true, false] {
        let storage = Store::ZooKeeper.create("moving").await?;
        let url = if has_chroot { storage.url.clone() } else { ZooKeeper::shared().await?.url() };
        let process = Process::open(&storage.database, &storage.database, SESSION).await?;
        tables(&process).await?;
        let start = |release| start(release, &url, &storage.database);
        let old = start("old")?;
        let both = start("both")?;
        let mut counted = stop(old)?;
        process.locks.adopt_fence(&process.pool, None).await?;
        let new = start("new")?;
        counted += stop(both)?;
        counted += stop(new)?;
        has_moved(&process, &url, &storage.database, counted).await?;
    }
    Ok(())
}

/// Checks that the count is exact, and that a forgotten old process cannot commit, even on a new
/// path or after the fence rows are cleaned up.
async fn has_moved(new: &Process, url: &str, database: &str, counted: i64) -> Outcome {
    let old = Process::open(url, database, SESSION).await?;
    for _ in 0..2 {
        for id in [1, 2] {
            let refused = soon("a refusal", add(&old.locks, id)).await;
            assert!(
                matches!(refused, Err(Problem::Lock(Error::ForeignFence { .. }))),
                "{url}, {id}: {refused:?}"
            );
        }
        new.locks.clean_fence(&new.pool, Duration::ZERO).await?;
    }
    let value: i64 = sqlx::query_scalar("SELECT value FROM counter").fetch_one(&new.pool).await?;
    assert_eq!(value, counted, "{url}");
    // Adopting again takes over the rows that the refused process left. Moving back to the old
    // store works too.
    for process in [new, &old] {
        process.locks.adopt_fence(&process.pool, None).await?;
        for id in [1, 2] {
            soon("a commit", add(&process.locks, id)).await?;
        }
    }
    old.locks.close().await;
    Ok(())
}

/// Starts a process that keeps counting, and returns after its first few increments.
fn start(release: &str, url: &str, database: &str) -> Outcome<Child> {
    let child = Child::start("move", &[(MODE, release), (URL, url), (DATABASE, database)])?;
    child.says("working")?;
    Ok(child)
}

/// Stops the process and returns its number of increments.
fn stop(mut child: Child) -> Outcome<i64> {
    child.tell("stop")?;
    let counted = child.says("counted")?.parse()?;
    child.ends().map(|()| counted)
}

pub(crate) async fn child() -> Outcome {
    let (release, database) = (env::var(MODE)?, env::var(DATABASE)?);
    let old = Process::open(&env::var(URL)?, &database, SESSION).await?.locks;
    let new = Process::open(&database, &database, SESSION).await?.locks;
    let stop = std::thread::spawn(hear);
    let (mut counted, enough) = (0, size(8, 25));
    while !stop.is_finished() {
        match release.as_str() {
            "old" => add(&old, 1).await?,
            "both" => add_under_both(&old, &new).await?,
            _ => add(&new, 1).await?,
        }
        counted += 1;
        if counted == enough {
            say("working");
        }
    }
    tokio::join!(old.close(), new.close());
    say(&format!("counted {counted}"));
    Ok(())
}

#[zk_lock(path = "/moved/{id}", timeout = "60s", locks = locks, transactional)]
async fn add(locks: &Locks, id: i64, #[tx] tx: &mut PgConnection) -> Result<(), Problem> {
    increment(tx).await
}

#[zk_lock(path = "/moved/1", timeout = "60s", locks = old, transactional(unfenced, isolation = "read committed"))]
async fn add_under_both(old: &Locks, new: &Locks, #[tx] tx: &mut PgConnection) -> Result<(), Problem> {
    #[zk_lock(path = "/moved/1", timeout = "60s", locks = new, transactional(unfenced))]
    async fn inner(new: &Locks, #[tx(join)] tx: &mut PgConnection) -> Result<(), Problem> {
        increment(tx).await
    }
    inner(new, tx).await
}

async fn increment(tx: &mut PgConnection) -> Result<(), Problem> {
    let value: i64 = sqlx::query_scalar("SELECT value FROM counter").fetch_one(&mut *tx).await?;
    sqlx::query("UPDATE counter SET value = $1").bind(value + 1).execute(tx).await?;
    Ok(())
}
