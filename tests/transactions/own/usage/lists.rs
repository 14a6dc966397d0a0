//! A list of paths takes transaction locks.

use tokio::task::JoinSet;
use zklock_fixtures::{Outcome, Problem, queued, size};

use super::{
    empty_database,
    payer::{Form, Payer},
};

#[tokio::test(flavor = "multi_thread")]
async fn g01_a_list_holds_each_of_its_paths_without_a_queue_entry() -> Outcome {
    let (url, _server) = empty_database().await?;
    let (holder, other) = (Payer::create(&url).await?, Payer::open(&url, "waiter", 10).await?);
    let held = holder.hold([1, 2]).await?;
    for path in ["/accounts/1", "/accounts/2"] {
        let listed = format!("{:?}", other.locks.inspect(path).await?);
        assert!(listed.contains("\"holder\"") && listed.contains("\"transaction\""), "{listed}");
    }
    let guard = tokio::spawn(other.locks.mutex("/accounts/2").acquire());
    queued(&holder.locks, "/accounts/2", 2).await?;
    assert!(!guard.is_finished());
    held.release().await?;
    Ok(guard.await??.release().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn g01_a_list_uses_the_table_if_one_of_its_paths_has_an_entry() -> Outcome {
    let (url, _server) = empty_database().await?;
    let (holder, other) = (Payer::create(&url).await?, Payer::open(&url, "waiter", 10).await?);
    for (from, to, taken) in [(1, 2, "/accounts/1"), (3, 4, "/accounts/4")] {
        let (guard, other) = (holder.locks.mutex(taken).acquire().await?, other.clone());
        let call = tokio::spawn(async move { other.transfer(from, to).await });
        queued(&holder.locks, taken, 2).await?;
        assert!(!call.is_finished());
        guard.release().await?;
        assert_eq!(call.await??, Form::Queue);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g02_a_list_advances_the_fence_row_of_each_path() -> Outcome {
    let (url, _server) = empty_database().await?;
    let payer = Payer::create(&url).await?;
    // The first call creates the rows, and the second one updates them.
    for _ in 0..2 {
        payer.hold([1, 2]).await?.release().await?;
        let written = "SELECT count(*) FROM zklock_fence a JOIN zklock_fence b ON a.token = b.token AND a.writer = b.writer \
                       WHERE a.path = '/accounts/1' AND b.path = '/accounts/2' AND length(a.writer) = 16";
        assert_eq!(payer.count(written).await?, 1);
    }
    sqlx::raw_sql("UPDATE zklock_fence SET token = '\u{ffee}' WHERE path = '/accounts/2'")
        .execute(&payer.pool)
        .await?;
    let refused = payer.transfer(1, 2).await;
    assert!(matches!(refused, Err(Problem::Lock(zklock::Error::Fenced { .. }))), "{refused:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g10_opposite_transfers_and_payments_never_deadlock() -> Outcome {
    let (url, _server) = empty_database().await?;
    let banks = [Payer::create(&url).await?, Payer::open(&url, "other", 10).await?];
    let (mut tasks, rounds) = (JoinSet::new(), i64::try_from(size(6, 15))?);
    for (task, payer) in (0..6).zip(banks.iter().cycle().cloned()) {
        tasks.spawn(async move {
            for round in 0..rounds {
                let (from, to) = ((task + round) % 3, (task + round + 1 + task % 2) % 3);
                payer.transfer(from, to).await?;
                payer.pay(to, None).await?;
            }
            Ok::<_, Problem>(())
        });
    }
    tasks.join_all().await.into_iter().collect::<Result<(), _>>()?;
    assert_eq!(banks[0].payments().await?, 6 * rounds * 3);
    Ok(())
}
