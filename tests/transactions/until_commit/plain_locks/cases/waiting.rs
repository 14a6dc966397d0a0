//! A plain lock waits at the fence row for an open transaction.

use std::time::Duration;

use zklock::{
    Error, Locks,
    sqlx::{self, Pool, pool::PoolOptions},
    zk_lock,
};
use zklock_fixtures::{Outcome, PATIENCE, TryUntilAnswered as _, queued, soon, until};
use zklock_testkit::{Direction, Proxy};

use super::{
    Db,
    services::{ACCOUNT, Connection, WebAndWorker, credit, debit, joined_debit},
};

/// In each round, the open transaction is the first one in its database, and so finds no fence table.
#[tokio::test]
async fn g04_a_worker_waits_for_the_commit_and_lets_the_transaction_reenter() -> Outcome {
    for joins in [false, true] {
        let services = WebAndWorker::open().await?;
        let mut tx = services.pool.begin().await?;
        let mut debit = async || {
            if joins {
                joined_debit(&services.web, 1, &mut tx).await
            } else {
                debit(&services.web, 1, &mut tx).await
            }
        };
        debit().await?;

        let (worker, pool) = (services.worker.clone(), services.pool.clone());
        let credited = tokio::spawn(async move { credit(&worker, 1, &pool).await });
        // Only a call that has found the row locked enters the waiting room.
        queued(&services.web, &format!("{ACCOUNT} (waiting)"), 1).await?;
        debit().await?;
        tx.commit().await?;

        credited.await??;
        assert_eq!(services.balance().await?, 45, "joins: {joins}");
    }
    Ok(())
}

#[tokio::test]
async fn g04_every_kind_of_guard_waits_for_the_transaction_of_its_own_task() -> Outcome {
    let services = WebAndWorker::open().await?;
    let locks = &services.web;
    let tx = services.open_debit().await?;
    let kinds = [
        locks.mutex(ACCOUNT),
        locks.write(ACCOUNT),
        locks.read(ACCOUNT),
        locks.semaphore(ACCOUNT, 3),
        locks.all(["/archive", "/ledgers/0", ACCOUNT]),
    ];

    for lock in kinds.clone() {
        assert!(lock.try_until_answered().await?.is_none());
    }
    let busy =
        locks.mutex(ACCOUNT).wait(Duration::from_secs(1)).at_least(PATIENCE).acquire().await.unwrap_err();
    assert!(matches!(busy, Error::Busy { .. }), "{busy:?}");
    for part in ["an open transaction", "its own task", "`until_commit = false`", "`ignore_transactions`"] {
        assert!(busy.to_string().contains(part), "{busy}");
    }

    locks.mutex(ACCOUNT).ignore_transactions().acquire().await?.release().await?;
    locks.mutex("/ledgers/2").acquire().await?.release().await?;

    tx.rollback().await?;
    for lock in kinds {
        lock.acquire().await?.release().await?;
    }
    Ok(())
}

#[tokio::test]
async fn g04_a_guard_waits_for_a_call_without_a_template_on_a_declared_path() -> Outcome {
    let services = WebAndWorker::open().await?;
    let mut tx = services.pool.begin().await?;
    services.web.all((1..=20).map(|id| format!("/ledgers/{id}"))).until_commit(&mut tx).await?;

    let busy = services.worker.mutex("/ledgers/20").wait(Duration::from_secs(1)).acquire().await;
    assert!(matches!(busy, Err(Error::Busy { .. })), "{busy:?}");
    Ok(())
}

#[tokio::test]
async fn g04_a_function_that_may_join_declares_each_template_of_its_list() -> Outcome {
    #[zk_lock(path = ["/carts/{cart}", "/shelves/item-{id}" for id in items], locks = locks, transactional)]
    async fn reserve(
        locks: &Locks,
        cart: u32,
        items: &[u32],
        #[tx(join)] _tx: &mut Connection,
    ) -> Result<(), Error> {
        Ok(())
    }

    let services = WebAndWorker::open().await?;
    let mut tx = services.pool.begin().await?;
    reserve(&services.web, 1, &[2, 3], &mut tx).await?;

    for path in ["/carts/1", "/shelves/item-3"] {
        assert!(services.worker.mutex(path).try_until_answered().await?.is_none(), "{path}");
    }
    tx.commit().await?;
    Ok(services.worker.all(["/carts/1", "/shelves/item-3"]).acquire().await?.release().await?)
}

#[tokio::test]
async fn a_plain_lock_needs_no_free_connection_in_the_pool() -> Outcome {
    let services = WebAndWorker::open().await?;
    let pool = PoolOptions::<Db>::new().max_connections(1).connect(&services.url).await?;
    let locks = services.instance(&pool).await?;
    let mut tx = pool.begin().await?;
    debit(&locks, 1, &mut tx).await?;

    let busy = locks.mutex(ACCOUNT).wait(Duration::from_secs(1)).acquire().await;
    assert!(matches!(busy, Err(Error::Busy { .. })), "{busy:?}");
    locks.mutex("/ledgers/2").acquire().await?.release().await?;
    assert_eq!(services.writers().await?.len(), 1);
    Ok(())
}

#[tokio::test]
async fn only_a_lock_on_a_declared_template_needs_the_database() -> Outcome {
    #[zk_lock(path = "/ledgers/{id}/statement", locks = locks)]
    async fn print_statement(locks: &Locks, id: u32) -> Result<(), Error> {
        Ok(())
    }
    #[zk_lock(path = "/ledgers/{id}", locks = locks, until_commit = false)]
    async fn notify(locks: &Locks, id: u32) -> Result<(), Error> {
        Ok(())
    }

    let services = WebAndWorker::open().await?;
    let network = Proxy::start(&services.url).await?;
    let locks = services.instance(&Pool::connect_lazy(&network.url(&services.url))?).await?;
    let earlier = network.accepted();

    print_statement(&locks, 1).await?;
    notify(&locks, 1).await?;
    locks.mutex("/ledgers").acquire().await?.release().await?;
    locks.mutex(ACCOUNT).ignore_transactions().acquire().await?.release().await?;

    let (report_term, mut has_term) = tokio::sync::mpsc::unbounded_channel();
    let election = locks.lead("/ledgers/auditor", move |_term| {
        report_term.send(()).unwrap();
        std::future::pending()
    });
    tokio::select! {
        ended = election => panic!("the election has ended: {ended:?}"),
        _ = soon("a term", has_term.recv()) => {}
    }
    assert_eq!(network.accepted(), earlier);

    network.refuse();
    let error = locks.mutex(ACCOUNT).acquire().await.unwrap_err();
    assert!(matches!(error, Error::Database { .. }), "{error:?}");
    assert!(error.to_string().contains("`until_commit = false`"), "{error}");
    queued(&locks, ACCOUNT, 0).await?;
    Ok(())
}

#[tokio::test]
async fn g13_a_database_that_stops_replying_fails_the_lock_before_its_work() -> Outcome {
    let services = WebAndWorker::open().await?;
    let network = Proxy::start(&services.url).await?;
    // Without a ping, the silence meets the statement on the fence row.
    let pool =
        PoolOptions::<Db>::new().test_before_acquire(false).connect(&network.url(&services.url)).await?;
    let locks = services.instance(&pool).await?;
    until("an idle connection", async || pool.num_idle() > 0).await?;

    network.black_hole(Direction::Both);
    let error = locks.mutex(ACCOUNT).acquire().await.unwrap_err();
    assert!(matches!(error, Error::Database { .. }), "{error:?}");
    queued(&locks, ACCOUNT, 0).await?;
    Ok(())
}

#[tokio::test]
async fn a_missing_fence_table_has_no_writers() -> Outcome {
    let services = WebAndWorker::open().await?;
    services.worker.read(ACCOUNT).acquire().await?.release().await?;
    credit(&services.instance(&services.pool).migrate(false).await?, 1, &services.pool).await?;
    assert!(sqlx::raw_sql("SELECT 1 FROM zklock_fence").execute(&services.pool).await.is_err());

    services.worker.mutex(ACCOUNT).acquire().await?.release().await?;
    assert_eq!(services.writers().await?.len(), 1);
    Ok(())
}

/// A process knows the rows that it has advanced, and has a cheaper check for those on PostgreSQL.
#[tokio::test]
async fn g04_a_guard_waits_at_a_row_that_it_has_advanced_before() -> Outcome {
    let services = WebAndWorker::open().await?;
    let locks = [services.worker.mutex(ACCOUNT), services.worker.all(["/ledgers/0", ACCOUNT])];

    for is_row_deleted in [false, true] {
        for lock in &locks {
            lock.clone().acquire().await?.release().await?;
        }
        if is_row_deleted {
            sqlx::raw_sql("DELETE FROM zklock_fence WHERE path LIKE '%/ledgers/1'")
                .execute(&services.pool)
                .await?;
        }

        let tx = services.open_debit().await?;
        for lock in &locks {
            assert!(lock.clone().try_until_answered().await?.is_none(), "deleted: {is_row_deleted}");
        }
        tx.commit().await?;
    }

    sqlx::raw_sql("DROP TABLE zklock_fence").execute(&services.pool).await?;
    Ok(services.worker.read(ACCOUNT).acquire().await?.release().await?)
}
