use crate::{
    child::Child,
    roles::{DATABASE, LOCKS, TASK, rounds},
    support::{Outcome, SOON, chroot, mariadb, postgres, soon, until},
    versions::{CountUnder, Service, new, v6e8f078, v16cb9a2, v16f22fa, v345a5cc, v5800c38, v8911db0},
};

/// Only the lock keeps the processes apart, because their transactions are unfenced.
#[tokio::test]
async fn g01_old_and_new_processes_count_exactly_without_a_fence() -> Outcome {
    for under in ["fair lock", "unfair lock"] {
        let children = ["6e8f078", "new", "6e8f078", "new"].map(|version| (version, under));
        count::<new::OnPostgres>(&chroot().await?.url(), &postgres().await?, &children).await?;
    }
    Ok(())
}

/// Only the fence row keeps the processes apart, because each has its own in-memory locks.
#[tokio::test]
async fn g02_old_and_new_processes_count_exactly_without_a_common_lock() -> Outcome {
    let children = ["6e8f078", "5800c38", "16cb9a2", "16f22fa", "8911db0", "345a5cc", "new"]
        .map(|version| (version, "fair lock and fence"));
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
            // Ten processes take up to a minute for their hundreds of grants.
            child.says_within(5 * SOON, "done")?;
            child.ends()?;
        }
        Outcome::Ok(())
    })
    .await?
}

#[tokio::test]
async fn g02_old_and_new_transactions_fence_each_other() -> Outcome {
    fences::<v6e8f078::OnPostgres, new::OnPostgres>(&postgres().await?).await?;
    fences::<new::OnPostgres, v6e8f078::OnPostgres>(&postgres().await?).await?;
    fences::<v6e8f078::OnMariaDb, new::OnMariaDb>(&mariadb().await?).await?;
    fences::<new::OnMariaDb, v6e8f078::OnMariaDb>(&mariadb().await?).await?;
    fences::<v5800c38::OnPostgres, new::OnPostgres>(&postgres().await?).await?;
    fences::<new::OnPostgres, v5800c38::OnPostgres>(&postgres().await?).await?;
    fences::<v5800c38::OnMariaDb, new::OnMariaDb>(&mariadb().await?).await?;
    fences::<new::OnMariaDb, v5800c38::OnMariaDb>(&mariadb().await?).await?;
    fences::<v16cb9a2::OnPostgres, new::OnPostgres>(&postgres().await?).await?;
    fences::<new::OnPostgres, v16cb9a2::OnPostgres>(&postgres().await?).await?;
    fences::<v16cb9a2::OnMariaDb, new::OnMariaDb>(&mariadb().await?).await?;
    fences::<new::OnMariaDb, v16cb9a2::OnMariaDb>(&mariadb().await?).await?;
    fences::<v16f22fa::OnPostgres, new::OnPostgres>(&postgres().await?).await?;
    fences::<new::OnPostgres, v16f22fa::OnPostgres>(&postgres().await?).await?;
    fences::<v16f22fa::OnMariaDb, new::OnMariaDb>(&mariadb().await?).await?;
    fences::<new::OnMariaDb, v16f22fa::OnMariaDb>(&mariadb().await?).await?;
    fences::<v8911db0::OnPostgres, new::OnPostgres>(&postgres().await?).await?;
    fences::<new::OnPostgres, v8911db0::OnPostgres>(&postgres().await?).await?;
    fences::<v8911db0::OnMariaDb, new::OnMariaDb>(&mariadb().await?).await?;
    fences::<new::OnMariaDb, v8911db0::OnMariaDb>(&mariadb().await?).await?;
    fences::<v345a5cc::OnPostgres, new::OnPostgres>(&postgres().await?).await?;
    fences::<new::OnPostgres, v345a5cc::OnPostgres>(&postgres().await?).await?;
    fences::<v345a5cc::OnMariaDb, new::OnMariaDb>(&mariadb().await?).await?;
    fences::<new::OnMariaDb, v345a5cc::OnMariaDb>(&mariadb().await?).await?;
    Ok(())
}

/// `Late` gets its lock first, but cannot begin its transaction because its pool is empty. `Next`
/// commits with a newer token in the meantime, so the fence must refuse `Late`.
async fn fences<Late: Service, Next: Service>(database: &str) -> Outcome {
    let late = counter::<Late>("memory:", database).await?;
    let next = Next::open("memory:", database, 1).await?;
    let borrowed = late.borrow_connection().await?;
    let (refused, ()) = tokio::join!(late.count(CountUnder::FairLockAndFence, "one"), async {
        until("the grant", async || late.holds_and_waits() == (1, 0)).await.unwrap();
        soon("the newer holder's commit", next.count(CountUnder::FairLockAndFence, "one")).await.unwrap();
        drop(borrowed);
    });
    assert_eq!(refused.unwrap_err().kind, "fenced");
    assert_eq!(next.number("SELECT value FROM counter").await?, 1);
    late.close().await;
    next.close().await;
    Ok(())
}

/// Opens a service and creates the `counter` table in its database.
pub(crate) async fn counter<S: Service>(locks: &str, database: &str) -> Outcome<S> {
    let service = S::open(locks, database, 1).await?;
    service.execute("CREATE TABLE counter (value BIGINT NOT NULL)").await?;
    service.execute("INSERT INTO counter VALUES (0)").await?;
    Ok(service)
}
