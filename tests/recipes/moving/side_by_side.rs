//! Two releases write to one account, as they do during a rolling deployment.

use futures_util::future::join_all;
use zklock_fixtures::{Outcome, World};

use super::{
    releases::{
        OldLock,
        Release::{Final, Old, OldLockInBody, Recipe},
    },
    service::{POOL_SIZE, Service, Store},
};

#[tokio::test]
async fn advisory_transaction_locks_move_without_a_lost_update() -> Outcome {
    check_move(OldLock::AdvisoryTransaction, World::zookeeper().await?).await
}

#[tokio::test]
async fn an_advisory_session_lock_moves_without_a_lost_update() -> Outcome {
    check_move(OldLock::AdvisorySession, World::redis().await?).await
}

#[tokio::test]
async fn a_session_lock_moves_to_a_plain_lock_without_a_lost_update() -> Outcome {
    check_move(OldLock::Plain, World::zookeeper().await?).await
}

#[tokio::test]
async fn get_lock_moves_without_a_lost_update() -> Outcome {
    check_move(OldLock::GetLock, World::zookeeper().await?).await
}

#[tokio::test]
async fn set_nx_moves_without_a_lost_update() -> Outcome {
    check_move(OldLock::SetNx, World::redis().await?).await
}

/// Runs each pair of neighbouring releases, with the locks in the database and in another store.
async fn check_move(old_lock: OldLock, other_store: World) -> Outcome {
    // Only `SET NX` refuses a call instead of waiting.
    let count_success = |result: anyhow::Result<()>| match result {
        Ok(()) => 1,
        Err(error) if old_lock == OldLock::SetNx && error.to_string() == "the old lock is busy" => 0,
        Err(error) => panic!("a deposit has failed: {error:#}"),
    };

    for store in [Store::Database, Store::At(&other_store.url())] {
        let service = Service::start(old_lock, store).await?;
        let mut deposits = 0;
        for (first, second) in [(Old, Recipe), (Recipe, Old), (Recipe, Final), (Final, Recipe)] {
            let result =
                service.overlap(service.first.deposit(first), service.second.deposit(second)).await?;
            deposits += 1 + count_success(result);
            assert_eq!(service.balance().await?, deposits, "{second:?} during the COMMIT of {first:?}");

            // A recipe that needed a second connection would stall behind these waiters.
            let calls =
                (0..=POOL_SIZE).flat_map(|_| [service.first.deposit(first), service.second.deposit(second)]);
            deposits += join_all(calls).await.into_iter().map(count_success).sum::<i64>();
            assert_eq!(service.balance().await?, deposits, "{first:?} and {second:?} with full pools");
        }
        service.stop().await;
    }
    Ok(())
}

#[tokio::test]
async fn an_old_lock_in_the_body_or_a_single_deployment_loses_an_update() -> Outcome {
    for mistake in [OldLockInBody, Final] {
        let service = Service::start(OldLock::AdvisorySession, Store::Database).await?;
        service.overlap(service.first.deposit(mistake), service.second.deposit(Old)).await??;
        assert_eq!(service.balance().await?, 1, "{mistake:?}");
        service.stop().await;
    }
    Ok(())
}

#[tokio::test]
async fn a_session_lock_moves_at_repeatable_read_without_a_lost_update() -> Outcome {
    let zookeeper = World::zookeeper().await?;
    for store in [Store::Database, Store::At(&zookeeper.url())] {
        let service = Service::start(OldLock::AdvisorySession, store).await?;
        let Service { first, second, .. } = &service;
        service.overlap(first.deposit(Old), second.deposit_at_repeatable_read()).await??;
        service.overlap(first.deposit_at_repeatable_read(), second.deposit(Old)).await??;
        service.overlap(first.deposit_at_repeatable_read(), second.deposit(Final)).await??;
        service.overlap(first.deposit(Final), second.deposit_at_repeatable_read()).await??;

        assert_eq!(service.balance().await?, 8);
        service.stop().await;
    }
    Ok(())
}

#[tokio::test]
async fn advisory_locks_move_in_the_applications_transaction_without_a_lost_update() -> Outcome {
    let service = Service::start(OldLock::AdvisoryTransaction, Store::Database).await?;
    let Service { first, second, .. } = &service;
    for neighbour in [Old, Final] {
        service.overlap(first.deposit(neighbour), second.deposit_in_own_transaction()).await??;
        service.overlap(first.deposit_in_own_transaction(), second.deposit(neighbour)).await??;
    }

    assert_eq!(service.balance().await?, 8);
    service.stop().await;
    Ok(())
}

/// A list takes these two paths in the opposite order to the old locks, so holding one could cause a deadlock.
#[tokio::test]
async fn a_transfer_holds_no_path_while_it_waits_for_its_second_old_lock() -> Outcome {
    let service = Service::start(OldLock::AdvisoryTransaction, Store::Database).await?;
    let mut holder = service.second.postgres().begin().await?;
    sqlx::query("SELECT pg_advisory_xact_lock($1)").bind(service.first.account).execute(&mut *holder).await?;

    let overtake = async {
        service.until_a_call_waits().await?;
        service.second.deposit(Final).await?;
        Outcome::Ok(holder.rollback().await?)
    };
    tokio::try_join!(async { Ok(service.first.deposit(Recipe).await?) }, overtake)?;

    assert_eq!(service.balance().await?, 2);
    service.stop().await;
    Ok(())
}
