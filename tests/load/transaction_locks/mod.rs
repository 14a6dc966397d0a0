//! Contention and cost of the locks in the service's own database, in both forms: transaction locks and
//! queue entries.

use std::env;

use zklock_fixtures::{Outcome, process::DATABASE};

pub(crate) async fn child() -> Outcome {
    let url = env::var(DATABASE)?;
    match url.split(':').next() {
        Some("mysql") => mariadb::counter::child(&url).await,
        Some("sqlite") => sqlite::counter::child(&url).await,
        _ => postgres::counter::child(&url).await,
    }
}

#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> Outcome {
    // The tests share one MySQL server, so its commits cannot be attributed.
    Ok(zklock_testkit::MySql::repeat("transaction_locks::mariadb::", &["list_costs"]).await?)
}

#[path = "."]
mod postgres {
    use zklock_fixtures::{Outcome, empty::postgres as create};
    use zklock_testkit::Postgres as Server;

    mod budget;
    mod costs;
    #[path = "../../common/counter.rs"]
    pub(super) mod counter;
    mod counting;
    mod inner_costs;
    mod list_costs;
    mod lists;
    mod long_lists;
    mod overload;
    #[path = "../../common/payer.rs"]
    mod payer;
    mod waiting;

    type Database = sqlx::Postgres;

    /// The round trips and statements of a payment, a transfer and a call with `once`.
    const COSTS: [(usize, usize); 3] = [(6, 11), (6, 11), (7, 13)];

    /// The round trips of a payment and a call with `once` with the locks on ZooKeeper.
    const ROUND_TRIPS_BESIDE_ZOOKEEPER: [usize; 2] = [5, 7];

    /// The most round trips, statements and commits of a list with transaction locks, with the database's queue, and
    /// with another store. There, the savepoint in which the fence rows are written counts as a second commit.
    const LIST_COSTS: [[usize; 3]; 3] = [[8, 11, 1], [14, 80, 6], [9, 13, 2]];

    /// A number that grows by one with each transaction or savepoint that writes.
    const COMMITS: &str = "SELECT txid_snapshot_xmax(txid_current_snapshot())";

    #[tokio::test(flavor = "multi_thread")]
    async fn g07_waiters_behind_a_small_pgbouncer_cost_no_lease() -> Outcome {
        let server = Server::shared().await?;
        let pooler = zklock_testkit::PgBouncer::start(server, 3).await?;
        let direct: sqlx::postgres::PgConnectOptions = server.create_database("forms").await?.parse()?;
        let (port, database) = (pooler.port(), direct.get_database().unwrap_or_default());
        waiting::keeps_a_guard_beside_contended_paths(&format!(
            "postgres://postgres@127.0.0.1:{port}/{database}?statement-cache-capacity=0"
        ))
        .await
    }
}

#[path = "."]
mod mariadb {
    use zklock_fixtures::empty::mariadb as create;
    use zklock_testkit::MariaDb as Server;

    mod costs;
    #[path = "../../common/counter.rs"]
    pub(super) mod counter;
    mod counting;
    mod inner_costs;
    mod list_costs;
    mod lists;
    mod long_lists;
    mod overload;
    #[path = "../../common/payer.rs"]
    mod payer;
    mod waiting;

    type Database = sqlx::MySql;

    const COSTS: [(usize, usize); 3] = [(7, 19), (7, 22), (9, 23)];

    const ROUND_TRIPS_BESIDE_ZOOKEEPER: [usize; 2] = [6, 8];

    const LIST_COSTS: [[usize; 3]; 3] = [[9, 19, 1], [15, 80, 6], [10, 13, 1]];

    const COMMITS: &str = "SET GLOBAL innodb_monitor_enable = 'trx_rw_commits'; \
                           SELECT count FROM information_schema.innodb_metrics WHERE name = 'trx_rw_commits'";
}

/// SQLite runs only the counting test.
#[path = "."]
mod sqlite {
    use sqlx::Connection as _;

    use super::Outcome;

    #[path = "../../common/counter.rs"]
    pub(super) mod counter;
    mod counting;

    type Database = sqlx::Sqlite;

    async fn create() -> Outcome<(String, impl Sized)> {
        let folder = zklock_testkit::Folder::create("forms")?;
        let url = format!("sqlite:{}?mode=rwc", folder.path().join("shop.db").display());
        let mut connection = sqlx::SqliteConnection::connect(&url).await?;
        sqlx::query("PRAGMA journal_mode = WAL").execute(&mut connection).await?;
        connection.close().await?;
        Ok((url, folder))
    }
}
