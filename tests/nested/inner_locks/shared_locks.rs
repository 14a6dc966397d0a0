//! Shared and unfenced locks in and around transactions. `tests/transactions/spellings` checks every pair of kinds.

use futures_util::future::try_join_all;
use tokio::sync::Barrier;
use zklock::{
    Locks,
    sqlx::{
        self, MySqlConnection, MySqlPool, PgConnection, PgPool,
        postgres::{PgConnectOptions, PgPoolOptions},
    },
    zk_lock,
};
use zklock_fixtures::{Outcome, SOON, patient, soon, until};
use zklock_testkit::{PgBouncer, Postgres};

use super::{Called, mariadb_url, postgres_url, read_committed};

#[zk_lock(path = "/products/{id}", locks = locks, read, transactional(unfenced))]
async fn show(locks: &Locks, id: usize, #[tx] _tx: &mut PgConnection) -> Called {
    Ok(())
}

#[tokio::test]
async fn g10_a_holder_without_a_connection_gives_way_to_waiters_in_another_process() -> Outcome {
    let url = postgres_url().await?;
    let connect = async || {
        let pool = PgPoolOptions::new().max_connections(2).acquire_timeout(2 * SOON).connect(&url).await?;
        Outcome::Ok(patient(&url).pool(pool).await?)
    };
    let (processes, pools_are_full, readers_hold) =
        ([connect().await?, connect().await?], Barrier::new(7), Barrier::new(5));
    let check_out = async |cart: usize| {
        let locks = &processes[cart % 2];
        let body = async |tx: &mut PgConnection| {
            pools_are_full.wait().await;
            readers_hold.wait().await;
            locks
                .write(format!("/products/{}", cart % 2))
                .transaction_on(tx, async |_: &mut PgConnection| Called::Ok(()))
                .await
        };
        locks.mutex(format!("/carts/{cart}")).transaction(body).await
    };
    let read = async |process: usize| {
        pools_are_full.wait().await;
        show(&processes[process], 1 - process).await
    };
    let start = async {
        pools_are_full.wait().await;
        until("the readers' grants", async || processes.iter().all(|locks| locks.snapshot().held.len() == 3))
            .await
            .unwrap();
        Ok(readers_hold.wait().await)
    };
    soon("all calls", async {
        tokio::try_join!(try_join_all((0..4).map(check_out)), read(0), read(1), start)
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn a_reader_works_on_a_read_only_connection() -> Outcome {
    let url = postgres_url().await?;
    let options = url.parse::<PgConnectOptions>()?.options([("default_transaction_read_only", "on")]);
    let locks = &patient("memory:").pool(PgPool::connect_with(options).await?).await?;
    show(locks, 1).await?;

    // A read-only transaction commits no write, so even an exclusive lock needs no fence row there.
    let body = async |tx: &mut PgConnection| {
        locks.read("/prices").until_commit(tx).await?;
        locks.mutex("/cache").acquire().await?.release().await
    };
    Ok(locks.transaction(body).await?)
}

/// The pooler has one server connection, so a second connection would wait for the reader's own transaction.
#[tokio::test]
async fn shared_inner_locks_write_nothing_and_need_no_second_connection() -> Outcome {
    let pooler = PgBouncer::start(Postgres::shared().await?, 1).await?;
    let options = postgres_url().await?.parse::<PgConnectOptions>()?;
    let options = options.port(pooler.port()).statement_cache_capacity(0);
    let locks = &patient("memory:").pool(PgPool::connect_with(options).await?).await?;

    let body = async |tx: &mut PgConnection| {
        for lock in [locks.read("/prices"), locks.semaphore("/renderer", 2)] {
            lock.clone().acquire().await?.release().await?;
            lock.until_commit(tx).await?;
        }
        let has_written = "SELECT 1 WHERE txid_current_if_assigned() IS NOT NULL";
        Called::Ok(sqlx::raw_sql(has_written).fetch_all(tx).await?)
    };
    assert!(soon("the transaction", locks.transaction(body)).await?.is_empty());
    Ok(())
}

#[zk_lock(path = "/credits/{name}", locks = locks, transactional(unfenced))]
async fn credit(locks: &Locks, name: &str, #[tx(join)] tx: &mut MySqlConnection) -> Called {
    Ok(sqlx::raw_sql("SELECT * FROM settings").execute(tx).await.map(drop)?)
}

#[tokio::test]
async fn an_inner_lock_of_an_unfenced_call_needs_the_fence_table() -> Outcome {
    for migrates in [true, false] {
        let pool = MySqlPool::connect(&mariadb_url().await?).await?;
        let locks = patient("memory:").migrate(migrates).pool(pool).await?;

        let body =
            async |tx: &mut MySqlConnection| Ok(locks.mutex("/account").until_commit(tx).await.map(drop)?);
        let result = unfenced(&locks, body).await;
        let is_refused = format!("{result:?}").contains("`zklock_fence` is missing");
        assert!(if migrates { result.is_ok() } else { is_refused }, "{result:?}");
    }
    Ok(())
}

#[zk_lock(path = "/prices/1", locks = locks, read, until_commit = tx)]
async fn quote(locks: &Locks, tx: &mut MySqlConnection) -> Called {
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn an_inner_reader_of_a_path_without_a_fence_row_blocks_no_neighbour() -> Outcome {
    let locks = patient("memory:").pool(read_committed::connect(&mariadb_url().await?).await?).await?;
    let body = async |tx: &mut MySqlConnection| {
        quote(&locks, tx).await?;
        let neighbour = locks.mutex("/prices/2").transaction(async |_: &mut MySqlConnection| Called::Ok(()));
        soon("the neighbour", tokio::spawn(neighbour)).await.unwrap()
    };
    Ok(locks.mutex("/outer").transaction(body).await?)
}

#[zk_lock(path = "/credits/audit", locks = locks, transactional(requires_new))]
async fn audit_separately(locks: &Locks, #[tx] _tx: &mut MySqlConnection) -> Called {
    Ok(())
}

#[zk_lock(path = "/imports", locks = locks, permits = 2, transactional(unfenced, isolation = "read committed"))]
async fn unfenced(
    locks: &Locks,
    body: impl AsyncFnOnce(&mut MySqlConnection) -> Called,
    #[tx] tx: &mut MySqlConnection,
) -> Called {
    body(tx).await
}

/// Returns locks on a database in which `/credits/audit` has a fence row.
async fn audited(url: &str) -> Outcome<(Locks, MySqlPool)> {
    let pool = MySqlPool::connect(url).await?;
    sqlx::raw_sql("CREATE TABLE settings (id int)").execute(&pool).await?;
    let locks = patient("memory:").pool(pool.clone()).await?;
    audit_separately(&locks).await?;
    Ok((locks, pool))
}

#[tokio::test]
async fn a_lock_that_an_unfenced_call_keeps_allows_a_separate_transaction() -> Outcome {
    let (locks, _pool) = audited(&mariadb_url().await?).await?;
    let body = async |tx: &mut MySqlConnection| {
        credit(&locks, "audit", tx).await?;
        audit_separately(&locks).await
    };
    Ok(soon("both commits", unfenced(&locks, body)).await?)
}
