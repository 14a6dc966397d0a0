//! Rehearses the order of an upgrade with which the changelog begins.
//!
//! A *prepared* program of 0.3 runs at READ COMMITTED, and lets zklock begin its transactions. Its only call in a
//! transaction of its own is `until_commit`, on the PostgreSQL database that stores the locks.

use tokio::time::timeout;

use crate::{
    ledger::{Form, Version, count_lost_deposits},
    support::{Outcome, SOON, chroot, mariadb, postgres},
};

#[tokio::test]
async fn g04_the_upgrade_keeps_exact_sums_on_postgres() -> Outcome {
    let database = postgres().await?;
    rehearse(&database, &database).await
}

#[tokio::test]
async fn g04_the_upgrade_keeps_exact_sums_on_mariadb() -> Outcome {
    let database = mariadb().await?;
    rehearse(&database, &database).await
}

#[tokio::test]
async fn g04_the_upgrade_keeps_exact_sums_on_postgres_with_zookeeper() -> Outcome {
    rehearse(&chroot().await?.url(), &postgres().await?).await
}

#[tokio::test]
async fn g04_the_upgrade_keeps_exact_sums_on_mariadb_with_zookeeper() -> Outcome {
    rehearse(&chroot().await?.url(), &mariadb().await?).await
}

async fn rehearse(locks: &str, database: &str) -> Outcome {
    let prepared = Version::Old.start(locks, database).await?;
    let upgraded = Version::New.start(locks, database).await?;

    let mut forms = vec![Form::Guard, Form::Transactional, Form::InnerJoined, Form::InnerGuard];
    if locks.starts_with("postgres") {
        forms.push(Form::UntilCommit);
    }
    let old: Vec<_> = forms.iter().map(|&form| (&*prepared, form)).collect();
    let new: Vec<_> = forms.iter().map(|&form| (&*upgraded, form)).collect();
    assert_eq!(count_lost_deposits(&old, &new).await?, 0);

    // Without either step, a plain lock of today's version loses a deposit. This shows that the changelog needs both
    // steps, and that the check above can fail.
    for (level, form) in [("READ COMMITTED", Form::Joined), ("REPEATABLE READ", Form::InnerJoined)] {
        let unprepared = Version::Old.start_at(level, locks, database).await?;
        let lose_a_deposit = async {
            // On a slow machine, the brief wait of the plain lock can end before its grant.
            while count_lost_deposits(&[(&*unprepared, form)], &[(&*upgraded, Form::Guard)]).await? == 0 {}
            Outcome::Ok(())
        };
        timeout(SOON, lose_a_deposit)
            .await
            .map_err(|_| format!("{form:?} at {level} has lost no deposit"))??;
    }
    Ok(())
}
