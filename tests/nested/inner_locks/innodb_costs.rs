//! What inner locks cost on MariaDB and MySQL.

use std::time::Duration;

use zklock::{
    Locks,
    sqlx::{self, AssertSqlSafe, MySqlConnection, MySqlPool, mysql::MySqlPoolOptions},
    zk_lock,
};
use zklock_fixtures::{Outcome, patient, size, soon, until};
use zklock_testkit::{MariaDb, Proxy};

use super::{Called, mariadb_url, read_committed};

const READ: &str = "SELECT * FROM settings";

#[zk_lock(path = "/imports", locks = locks, permits = 4, transactional(unfenced))]
async fn import(
    locks: &Locks,
    body: impl AsyncFnOnce(&mut MySqlConnection) -> Called,
    #[tx] tx: &mut MySqlConnection,
) -> Called {
    body(tx).await
}

async fn run(sql: &'static str, tx: &mut MySqlConnection) -> Called {
    Ok(sqlx::raw_sql(sql).execute(tx).await.map(drop)?)
}

#[zk_lock(path = "/items/{id}", locks = locks, until_commit = tx)]
async fn item(locks: &Locks, id: u64, sql: &'static str, tx: &mut MySqlConnection) -> Called {
    run(sql, tx).await
}

#[zk_lock(path = "/items/{id}", locks = locks)]
async fn hidden_item(locks: &Locks, id: u64, work: impl Future<Output = Called>) -> Called {
    work.await
}

#[zk_lock(path = "/prices", locks = locks, read, until_commit = tx)]
async fn price(locks: &Locks, tx: &mut MySqlConnection) -> Called {
    run(READ, tx).await
}

async fn open(url: &str) -> Outcome<(Locks, MySqlPool)> {
    let pool = read_committed::connect(url).await?;
    sqlx::raw_sql("CREATE TABLE settings (id int)").execute(&pool).await?;
    Ok((patient("memory:").pool(pool.clone()).await?, pool))
}

async fn status(pool: &MySqlPool, name: &str) -> Outcome<u64> {
    let show = format!("SHOW GLOBAL STATUS LIKE '{name}'");
    Ok(sqlx::Row::get::<&str, _>(&sqlx::raw_sql(AssertSqlSafe(show)).fetch_one(pool).await?, 1).parse()?)
}

/// Returns the fewest statements that the server receives in one of three runs of `call`. The other runs may
/// include a new connection or a sweep.
async fn statements(pool: &MySqlPool, call: impl AsyncFn(u64) -> Called) -> Outcome<u64> {
    let mut fewest = u64::MAX;
    for round in 0..3 {
        let before = status(pool, "Questions").await?;
        call(round).await?;
        until("the pool to be idle", async || pool.num_idle() == pool.size() as usize).await?;
        fewest = fewest.min(status(pool, "Questions").await? - before - 1);
    }
    Ok(fewest)
}

#[tokio::test]
async fn inner_locks_add_few_statements_at_read_committed() -> Outcome {
    let server = MariaDb::start().await?;
    let (locks, pool) = &open(&server.create_database("costs").await?).await?;
    let items = async |ids: std::ops::Range<u64>, is_hidden: bool| {
        let body = async |tx: &mut MySqlConnection| {
            for id in ids {
                if is_hidden {
                    hidden_item(locks, id, run(READ, tx)).await
                } else {
                    item(locks, id, READ, tx).await
                }?;
            }
            Ok(())
        };
        import(locks, body).await
    };
    let empty = statements(pool, async |_| items(0..0, false).await).await?;
    // The row of a plain lock is advanced twice.
    for (is_hidden, first_lock, further_lock) in [(false, 14, 10), (true, 18, 13)] {
        let first = |round| 1000 * (round + 3 * u64::from(is_hidden));
        let new =
            statements(pool, async |round| items(first(round)..first(round) + 300, is_hidden).await).await?;
        let one = statements(pool, async |_| items(0..1, is_hidden).await).await?;
        let many = statements(pool, async |_| items(0..51, is_hidden).await).await?;
        println!(
            "one lock adds {} statements, 51 add {}, and 300 new ones {}",
            one - empty - 1,
            many - empty - 51,
            new - empty - 300
        );
        // Each body sends one statement itself. A lock costs the same, however many the transaction already has.
        assert!(one <= empty + first_lock && many <= one + further_lock * 50);
        assert!(new <= empty + 20 * 300 + 60);
    }

    let body = async |tx: &mut MySqlConnection| price(locks, tx).await;
    let with_reader = statements(pool, async |_| locks.mutex("/outer").transaction(body).await).await?;
    assert!(with_reader <= 20, "{with_reader}");
    println!("an empty call sends {empty} statements, and one with a reader {with_reader}");
    let rows = sqlx::raw_sql("SELECT 1 FROM zklock_fence WHERE path IN ('/prices', '/imports')");
    assert!(rows.fetch_all(pool).await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn a_new_path_takes_the_servers_identity_from_the_outer_transaction() -> Outcome {
    let url = mariadb_url().await?;
    let proxy = Proxy::start(&url).await?;
    let (locks, pool) = &open(&proxy.url(&url)).await?;
    let questions = proxy.count("COALESCE(@zklock_isolation NOT LIKE 'READ%'");
    let creations = proxy.count("missing.path");

    let body = async |tx: &mut MySqlConnection| item(locks, 1, READ, tx).await;
    locks.mutex("/outer").transaction(body).await?;

    assert_eq!((questions.seen(), creations.seen()), (0, 1));
    let rows = sqlx::raw_sql("SELECT 1 FROM zklock_fence WHERE path = '/items/1' AND attempt <> X''");
    assert_eq!(rows.fetch_all(pool).await?.len(), 1);
    Ok(())
}

/// The server applies such a change only to later transactions.
#[tokio::test]
async fn g02_a_body_that_changes_the_level_of_its_session_is_still_refused() -> Outcome {
    let locks = &patient("memory:").pool(MySqlPool::connect(&mariadb_url().await?).await?).await?;
    let body = async |tx: &mut MySqlConnection| {
        run("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED", tx).await?;
        item(locks, 1, "DO 0", tx).await
    };

    let error = import(locks, body).await.unwrap_err();
    assert!(error.to_string().contains("above READ COMMITTED"), "{error}");
    Ok(())
}

/// Gives the lock `/items/{id}` to a new transaction.
async fn lock_item(locks: &Locks, id: u64) -> Called {
    locks.transaction(async |tx: &mut MySqlConnection| item(locks, id, "DO 0", tx).await).await
}

#[tokio::test]
async fn read_committed_stops_asking_for_a_second_connection_that_hangs() -> Outcome {
    let url = mariadb_url().await?;
    let proxy = Proxy::start(&url).await?;
    let pool = MySqlPoolOptions::new().max_connections(1).connect(&proxy.url(&url)).await?;
    let locks = patient("memory:").pool(pool.clone()).await?;
    sqlx::raw_sql("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED").execute(&pool).await?;
    // The first path always needs a second connection, for the floor row.
    lock_item(&locks, 0).await?;

    let (searches, hung) = (proxy.count("READ UNCOMMITTED"), proxy.hold_request("READ UNCOMMITTED", 1));
    for id in 1..=5 {
        lock_item(&locks, id).await?;
    }
    assert!(hung.has_fired(), "no call has asked for a second connection");
    assert_eq!(searches.seen(), 1);
    Ok(())
}

/// A gap lock of the import would block the second connection, which creates the fence rows.
#[tokio::test]
async fn an_import_of_many_new_paths_does_not_wait_for_itself() -> Outcome {
    let server = MariaDb::start().await?;
    let (locks, pool) = &open(&server.create_database("import").await?).await?;
    let body = async |tx: &mut MySqlConnection| {
        for id in 0..size(250, 2500) {
            let lock = locks.mutex(format!("/items/{id}"));
            lock.transaction_on(&mut *tx, async |_: &mut MySqlConnection| Called::Ok(())).await?;
        }
        Called::Ok(())
    };

    let waits = status(pool, "Innodb_row_lock_waits").await?;
    let connections = status(pool, "Connections").await?;
    locks.transaction(body).await?;

    let waits = status(pool, "Innodb_row_lock_waits").await? - waits;
    let connections = status(pool, "Connections").await? - connections;
    assert!(waits <= 1 && connections <= 10, "{waits} waits and {connections} new connections");
    Ok(())
}

#[tokio::test]
async fn a_transaction_in_a_full_pool_does_not_stop_the_cleanup() -> Outcome {
    let url = mariadb_url().await?;
    let (small, pool) =
        (MySqlPoolOptions::new().max_connections(1).connect(&url).await?, MySqlPool::connect(&url).await?);
    let locks = patient(&url).pool(small.clone()).await?;
    locks.mutex("/old").transaction(async |_: &mut MySqlConnection| Called::Ok(())).await?;
    let age = "UPDATE zklock_fence SET updated_at = NOW() - INTERVAL 2 HOUR; SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED";
    sqlx::raw_sql(age).execute(&small).await?;

    let body = async |tx: &mut MySqlConnection| {
        for path in ["/orders/1", "/orders/2"] {
            locks.mutex(path).until_commit(tx).await?;
        }
        soon("the cleanup", locks.clean_fence(&pool, Duration::from_hours(1))).await
    };
    assert_eq!(locks.transaction(body).await?, 1);
    Ok(())
}
