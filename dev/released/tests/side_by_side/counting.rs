use zklock_fixtures::child::Child;

use crate::{
    roles::{DATABASE, LOCKS, TASK, rounds},
    support::{Outcome, SOON, chroot, mariadb, postgres, soon, until},
    versions::{CountUnder, Service, new, old},
};

/// Only the lock keeps the processes apart, because their transactions are unfenced.
#[tokio::test]
async fn g01_old_and_new_processes_count_exactly_without_a_fence() -> Outcome {
    for under in ["fair lock", "unfair lock"] {
        let children = ["old", "new", "old", "new"].map(|version| (version, under));
        count::<new::OnPostgres>(&chroot().await?.url(), &postgres().await?, &children).await?;
    }
    Ok(())
}

/// Only the fence row keeps the processes apart, because each has its own in-memory locks.
#[tokio::test]
async fn g02_old_and_new_processes_count_exactly_without_a_common_lock() -> Outcome {
    let children = ["old", "new"].map(|version| (version, "fair lock and fence"));
    count::<new::OnPostgres>("memory:", &postgres().await?, &children).await?;
    count::<new::OnMariaDb>("memory:", &mariadb().await?, &children).await
}

/// Lets child processes increment one counter concurrently, and checks that no update was lost.
/// Each item of `roles` gives the version of a child and the kind of lock that it takes.
pub(crate) async fn count<Observer: Service>(locks: &str, database: &str, roles: &[(&str, &str)]) -> Outcome {
    let observer = counter::<Observer>("memory:", database).await?;
    run_children(locks, database, roles).await?;
    let counted = i64::try_from(roles.len() * rounds())?;
    assert_eq!(observer.number("SELECT value FROM counter").await?, counted, "{roles:?}");
    observer.close().await;
    Ok(())
}

/// Starts a child process for each pair of a version and a task in `roles`. The children begin their
/// tasks together. Returns when all have exited.
pub(crate) async fn run_children(locks: &str, database: &str, roles: &[(&str, &str)]) -> Outcome {
    let mut children = Vec::new();
    for &(version, task) in roles {
        children.push(Child::start(version, &[(LOCKS, locks), (DATABASE, database), (TASK, task)])?);
    }
    tokio::task::spawn_blocking(move || {
        for child in &children {
            child.says("ready")?;
        }
        for child in &mut children {
            child.tell("go")?;
        }
        for child in children {
            // A child reports each call, so the deadline does not limit the duration of the whole task.
            // It is long because a child without a fair lock may have to wait for all the others.
            while child.says_within(5 * SOON, "finished")? != "all calls" {}
            child.ends()?;
        }
        Outcome::Ok(())
    })
    .await?
}

#[tokio::test]
async fn g02_old_and_new_transactions_fence_each_other_with_locks_in_memory() -> Outcome {
    fences::<old::OnPostgres, new::OnPostgres>(&postgres().await?).await?;
    fences::<new::OnPostgres, old::OnPostgres>(&postgres().await?).await?;
    fences::<old::OnMariaDb, new::OnMariaDb>(&mariadb().await?).await?;
    fences::<new::OnMariaDb, old::OnMariaDb>(&mariadb().await?).await
}

/// `Late` gets its lock first, but cannot begin its transaction because its pool is empty. `Next`
/// commits with a newer token in the meantime, so the fence must refuse `Late`.
async fn fences<Late: Service, Next: Service>(database: &str) -> Outcome {
    let late = counter::<Late>("memory:", database).await?;
    let next = Next::open("memory:", database, 1).await?;
    let borrowed = late.borrow_connection().await?;
    let (refused, ()) = tokio::join!(late.count(CountUnder::FairLockAndFence, "one"), async {
        until("the grant", async || late.holds_and_waits() == (1, 0)).await.unwrap();
        // Each store in memory derives its tokens from its own reading of the clock, and a busy machine can
        // skew those readings. A later grant of `next` could otherwise have the lower token.
        let granted = new_token(&late).await;
        until("a higher token", async || new_token(&next).await > granted).await.unwrap();
        soon("the newer holder's commit", next.count(CountUnder::FairLockAndFence, "one")).await.unwrap();
        drop(borrowed);
    });
    assert_eq!(refused.unwrap_err().kind, "fenced");
    assert_eq!(next.number("SELECT value FROM counter").await?, 1);
    late.close().await;
    next.close().await;
    Ok(())
}

/// Returns the token of a new grant on a path that no transaction uses.
async fn new_token<S: Service>(service: &S) -> String {
    let guard = service.acquire(true).await.unwrap();
    let (_, token) = S::token(&guard);
    S::release(guard).await.unwrap();
    token
}

/// Opens a service and creates the `counter` table in its database.
pub(crate) async fn counter<S: Service>(locks: &str, database: &str) -> Outcome<S> {
    let service = S::open(locks, database, 1).await?;
    service.execute("CREATE TABLE counter (value BIGINT NOT NULL)").await?;
    service.execute("INSERT INTO counter VALUES (0)").await?;
    Ok(service)
}
