//! On MariaDB and MySQL, a locking read still uses the snapshot for a view or a stored function.

use zklock::{
    Locks,
    sqlx::{self, AssertSqlSafe, MySqlConnection, MySqlPool},
    zk_lock,
};
use zklock_fixtures::{Outcome, patient};
use zklock_testkit::Proxy;

use super::{Called, mariadb_url};

/// Each read, and whether it may commit under an outdated snapshot. `DB` stands for the database's name.
const READS: [(&str, bool); 11] = [
    ("SELECT cents FROM balances WHERE account = 1 FOR UPDATE", false),
    ("SELECT b.cents FROM ledger l JOIN `DB` . `balances` b USING (account) LOCK IN SHARE MODE", false),
    ("select 1 from ledger,(übersicht) for update", false),
    ("SELECT Total() FROM ledger FOR UPDATE", false),
    ("SELECT 1 FROM ledger WHERE cents <= DB.total () FOR UPDATE", false),
    ("SELECT SUM(cents) FROM ledger WHERE account IN (1, 2) FOR UPDATE", true),
    // `user` is a view in another database, and the columns only have the names of a view and a function.
    ("SELECT total, balances FROM user WHERE balances = 1 ORDER BY total, balances FOR UPDATE", true),
    ("SELECT EXTRACT(YEAR FROM NOW()), balances FROM user ORDER BY total, balances FOR UPDATE", true),
    ("SELECT 1 FROM user a JOIN user b USING (balances) JOIN ledger ON (balances = 1) FOR UPDATE", true),
    ("SELECT 1 FROM ledger USE INDEX FOR ORDER BY (), (user, balances) FOR UPDATE", false),
    ("SELECT 'FROM balances, total()' FROM DB.ledger FOR UPDATE", true),
];

#[derive(Clone, Copy, Debug)]
enum Inner {
    Joined,
    Mutex,
    Reader,
}

async fn run(sql: &str, tx: &mut MySqlConnection) -> Called {
    Ok(sqlx::query(AssertSqlSafe(sql)).execute(tx).await.map(drop)?)
}

#[zk_lock(path = "/accounts/1", locks = locks)]
async fn under_mutex(locks: &Locks, sql: &str, tx: &mut MySqlConnection) -> Called {
    run(sql, tx).await
}

#[zk_lock(path = "/accounts/1", locks = locks, read)]
async fn as_reader(locks: &Locks, sql: &str, tx: &mut MySqlConnection) -> Called {
    run(sql, tx).await
}

async fn read(locks: &Locks, inner: Inner, sql: &str, is_stale: bool, tx: &mut MySqlConnection) -> Called {
    run("SELECT * FROM ledger", tx).await?;
    if is_stale {
        let other = locks.mutex("/accounts/1").transaction(async |_: &mut MySqlConnection| Called::Ok(()));
        tokio::spawn(other).await.unwrap()?;
    }
    match inner {
        Inner::Joined => {
            locks
                .mutex("/accounts/1")
                .transaction_on(tx, async |tx: &mut MySqlConnection| run(sql, tx).await)
                .await
        }
        Inner::Mutex => under_mutex(locks, sql, tx).await,
        Inner::Reader => as_reader(locks, sql, tx).await,
    }
}

#[zk_lock(path = "/imports", locks = locks, permits = 2, transactional(unfenced))]
async fn unfenced(
    locks: &Locks,
    body: impl AsyncFnOnce(&mut MySqlConnection) -> Called,
    #[tx] tx: &mut MySqlConnection,
) -> Called {
    body(tx).await
}

#[tokio::test]
async fn g02_a_locking_read_is_harmless_only_without_views_and_stored_functions() -> Outcome {
    let url = mariadb_url().await?;
    let proxy = Proxy::start(&url).await?;
    let pool = MySqlPool::connect(&proxy.url(&url)).await?;
    let schema = "CREATE TABLE ledger (account int, cents bigint); INSERT INTO ledger VALUES (1, 100); \
        CREATE TABLE user (balances int, total int); \
        CREATE VIEW balances AS SELECT account, SUM(cents) AS cents FROM ledger GROUP BY account; \
        CREATE VIEW übersicht AS SELECT * FROM balances; \
        CREATE FUNCTION total() RETURNS bigint READS SQL DATA RETURN (SELECT SUM(cents) FROM ledger)";
    sqlx::raw_sql(schema).execute(&pool).await?;
    let database = pool.connect_options().get_database().unwrap().to_owned();
    let locks = &patient("memory:").pool(pool).await?;
    for (sql, is_harmless) in READS {
        let sql = &sql.replace("DB", &database);
        for inner in [Inner::Joined, Inner::Mutex, Inner::Reader] {
            for is_stale in [true, false] {
                let lookups = proxy.count("information_schema");
                let body = async |tx: &mut MySqlConnection| read(locks, inner, sql, is_stale, tx).await;
                for result in [locks.mutex("/outer").transaction(body).await, unfenced(locks, body).await] {
                    let is_refused = format!("{result:?}").contains("older than its lock");
                    let is_right = if is_stale && !is_harmless { is_refused } else { result.is_ok() };
                    assert!(is_right, "{inner:?}, stale: {is_stale}, {sql}: {result:?}");
                }
                // The counters can reveal a stored function without a lookup.
                if is_harmless || !is_stale {
                    assert_eq!(lookups.seen() > 0, is_stale, "{inner:?}, {sql}");
                }
            }
        }
    }
    Ok(())
}
