//! The payment variants for each database.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use anyhow::ensure;
use zklock::{
    Locks,
    sqlx::{
        self, AssertSqlSafe, PgPool, Pool,
        pool::PoolOptions,
        query, query_scalar, raw_sql,
        sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteSynchronous},
    },
    zk_lock,
};
use zklock_testkit::{Folder, MariaDb, Postgres};

use super::{
    ACCOUNTS, Store, TASKS,
    measure::{Goal, Variant, compare},
};
use crate::{bench::Bench, contestant::Contestant, warm_up};

const GUARDED: &str = "fence row and savepoint by hand";

/// The measured variants on one database. The first variant is the hand-written baseline.
pub(super) struct Comparison {
    pub(super) database: String,
    pub(super) variants: Vec<Variant>,
}

/// Defines the payment functions for one database. This is a macro because `#[zk_lock]` needs the
/// concrete connection type.
macro_rules! shop {
    ($name:ident, $db:ty, $connection:ty, begin: $begin:literal, lock: $lock:literal, $first:literal, $second:literal) => {
        mod $name {
            use super::*;

            pub(super) async fn create(pool: &Pool<$db>, options: &str) -> anyhow::Result<()> {
                let rows: Vec<_> = (0..ACCOUNTS).map(|id| format!("({id}, 0)")).collect();
                let text = format!(
                    "CREATE TABLE accounts (id bigint PRIMARY KEY, cents bigint NOT NULL) {options}; \
                     CREATE TABLE fence (id bigint PRIMARY KEY, token bigint NOT NULL) {options}; \
                     INSERT INTO accounts VALUES {rows}; INSERT INTO fence VALUES {rows}",
                    rows = rows.join(", ")
                );
                raw_sql(AssertSqlSafe(text)).execute(pool).await?;
                Ok(())
            }

            pub(super) async fn under_zklock(
                locks: &Locks,
                pool: &Pool<$db>,
                least: [f64; 3],
            ) -> anyhow::Result<[Variant; 4]> {
                static KEYS: AtomicU64 = AtomicU64::new(0);
                let memory = Locks::builder("memory:").pool(pool.clone()).connect().await?;
                Ok([
                    Variant::new("zklock in the database", Goal::Throughput(least), locks, under_lock),
                    Variant::new("with `once`", Goal::Cost(1.15), locks, |locks, account| {
                        once(locks, account, KEYS.fetch_add(1, Ordering::Relaxed))
                    }),
                    Variant::new("with `fair = false`", Goal::None, locks, |locks, account| {
                        unfair(locks, "accounts", account)
                    }),
                    // A different lock store needs its own fence rows, so this variant uses
                    // different paths.
                    Variant::new("zklock in memory", Goal::None, &memory, |locks, account| {
                        unfair(locks, "memory", account)
                    }),
                ])
            }

            #[zk_lock(path = "/{root}/{account}", fair = false, locks = locks, transactional)]
            async fn unfair(
                locks: Locks,
                root: &str,
                account: i64,
                #[tx] tx: &mut $connection,
            ) -> anyhow::Result<()> {
                pay(tx, READ, account).await
            }

            /// Measures all variants, and fails if an update was lost.
            pub(super) async fn run(
                bench: &Bench<'_>,
                pool: &Pool<$db>,
                variants: &mut [Variant],
            ) -> anyhow::Result<()> {
                let paid = compare(bench, variants).await?;
                let cents: Vec<i64> = query_scalar("SELECT cents FROM accounts").fetch_all(pool).await?;
                let sum: i64 = cents.iter().sum();
                ensure!(sum == paid, "{paid} payments were made, but the accounts add up to {sum}");
                Ok(())
            }

            pub(super) async fn by_hand(pool: Pool<$db>, account: i64) -> anyhow::Result<()> {
                let mut tx = pool.begin_with($begin).await?;
                pay(&mut tx, concat!("SELECT cents FROM accounts WHERE id = ", $first, $lock), account)
                    .await?;
                Ok(tx.commit().await?)
            }

            /// A lower bound for the cost of zklock's safety checks: a fence row and a savepoint,
            /// with no time limits and no other lock.
            pub(super) async fn guarded_by_hand(pool: Pool<$db>, account: i64) -> anyhow::Result<()> {
                let mut tx = pool.begin_with(concat!($begin, "; SAVEPOINT guard")).await?;
                let advance = query(concat!("UPDATE fence SET token = token + 1 WHERE id = ", $first));
                advance.bind(account).execute(&mut *tx).await?;
                pay(&mut tx, READ, account).await?;
                raw_sql("RELEASE SAVEPOINT guard").execute(&mut *tx).await?;
                Ok(tx.commit().await?)
            }

            #[zk_lock(path = "/accounts/{account}", locks = locks, transactional)]
            pub(super) async fn under_lock(
                locks: Locks,
                account: i64,
                #[tx] tx: &mut $connection,
            ) -> anyhow::Result<()> {
                pay(tx, READ, account).await
            }

            #[zk_lock(path = "/accounts/{account}", once = "{key}", locks = locks, transactional)]
            async fn once(
                locks: Locks,
                account: i64,
                key: u64,
                #[tx] tx: &mut $connection,
            ) -> anyhow::Result<()> {
                pay(tx, READ, account).await
            }

            pub(super) const READ: &str = concat!("SELECT cents FROM accounts WHERE id = ", $first);

            pub(super) async fn pay(
                tx: &mut $connection,
                read: &'static str,
                account: i64,
            ) -> anyhow::Result<()> {
                let cents: i64 = query_scalar(read).bind(account).fetch_one(&mut *tx).await?;
                let write = query(concat!("UPDATE accounts SET cents = ", $first, " WHERE id = ", $second));
                write.bind(cents + 1).bind(account).execute(tx).await?;
                Ok(())
            }
        }
    };
}

shop!(on_postgres, sqlx::Postgres, sqlx::PgConnection, begin: "BEGIN", lock: " FOR UPDATE", "$1", "$2");
shop!(on_mariadb, sqlx::MySql, sqlx::MySqlConnection, begin: "BEGIN", lock: " FOR UPDATE", "?", "?");
shop!(on_sqlite, sqlx::Sqlite, sqlx::SqliteConnection, begin: "BEGIN IMMEDIATE", lock: "", "?", "?");

pub(super) async fn postgres(bench: &mut Bench<'_>) -> anyhow::Result<Comparison> {
    let server = Postgres::builder().fsync(bench.setup.fsync).start().await?;
    let pool =
        PoolOptions::new().max_connections(TASKS).connect(&server.create_database("shop").await?).await?;
    on_postgres::create(&pool, "WITH (fillfactor = 50)").await?;
    let mut variants = vec![
        Variant::new("`FOR UPDATE` by hand", Goal::None, &pool, on_postgres::by_hand),
        Variant::new("`pg_advisory_xact_lock` by hand", Goal::None, &pool, by_advisory_lock),
        Variant::new(GUARDED, Goal::None, &pool, on_postgres::guarded_by_hand),
    ];
    let mut opened = Vec::new();
    if bench.plan.stores.contains(&Store::Postgres) {
        let locks = Locks::database(pool.clone()).await?;
        variants.extend(on_postgres::under_zklock(&locks, &pool, [0.8, 0.8, 1.1]).await?);
        opened.push(locks);
    }
    if bench.plan.stores.contains(&Store::Zookeeper) {
        warm_up::run(bench).await?;
        let address = format!("zk://{}", bench.servers.chroot(Contestant::Zklock).await?);
        let locks = Locks::builder(&address).pool(pool.clone()).connect().await?;
        let goal = Goal::Throughput([0.35, 0.45, 0.6]);
        variants.push(Variant::new("zklock on ZooKeeper", goal, &locks, on_postgres::under_lock));
        opened.push(locks);
    }
    on_postgres::run(bench, &pool, &mut variants).await?;
    for locks in opened {
        locks.close().await;
    }
    let name = query_scalar("SELECT 'PostgreSQL ' || split_part(version(), ' ', 2)");
    Ok(Comparison { database: name.fetch_one(&pool).await?, variants })
}

async fn by_advisory_lock(pool: PgPool, account: i64) -> anyhow::Result<()> {
    let mut tx = pool.begin().await?;
    query("SELECT pg_advisory_xact_lock($1)").bind(account).execute(&mut *tx).await?;
    on_postgres::pay(&mut tx, on_postgres::READ, account).await?;
    Ok(tx.commit().await?)
}

pub(super) async fn mariadb(bench: &Bench<'_>) -> anyhow::Result<Comparison> {
    let server = MariaDb::builder().fsync(bench.setup.fsync).start().await?;
    let pool =
        PoolOptions::new().max_connections(TASKS).connect(&server.create_database("shop").await?).await?;
    on_mariadb::create(&pool, "ENGINE = InnoDB").await?;
    let locks = Locks::database(pool.clone()).await?;
    let mut variants = vec![
        Variant::new("`FOR UPDATE` by hand", Goal::None, &pool, on_mariadb::by_hand),
        Variant::new(GUARDED, Goal::None, &pool, on_mariadb::guarded_by_hand),
    ];
    variants.extend(on_mariadb::under_zklock(&locks, &pool, [0.8; 3]).await?);
    on_mariadb::run(bench, &pool, &mut variants).await?;
    locks.close().await;
    let name = query_scalar("SELECT CONCAT('MariaDB ', SUBSTRING_INDEX(VERSION(), '-', 1))");
    Ok(Comparison { database: name.fetch_one(&pool).await?, variants })
}

pub(super) async fn sqlite(bench: &Bench<'_>) -> anyhow::Result<Comparison> {
    let folder = Folder::create("shop")?;
    let options = SqliteConnectOptions::new()
        .filename(folder.path().join("shop.db"))
        .create_if_missing(true)
        .journal_mode(SqliteJournalMode::Wal)
        .synchronous(if bench.setup.fsync { SqliteSynchronous::Full } else { SqliteSynchronous::Off })
        .busy_timeout(Duration::from_mins(1));
    let pool = PoolOptions::new().max_connections(TASKS).connect_with(options).await?;
    on_sqlite::create(&pool, "WITHOUT ROWID").await?;
    let locks = Locks::database(pool.clone()).await?;
    let mut variants = vec![
        Variant::new("`BEGIN IMMEDIATE` by hand", Goal::None, &pool, on_sqlite::by_hand),
        Variant::new(GUARDED, Goal::None, &pool, on_sqlite::guarded_by_hand),
    ];
    variants.extend(on_sqlite::under_zklock(&locks, &pool, [0.8; 3]).await?);
    on_sqlite::run(bench, &pool, &mut variants).await?;
    locks.close().await;
    let name = query_scalar("SELECT 'SQLite ' || sqlite_version()");
    Ok(Comparison { database: name.fetch_one(&pool).await?, variants })
}
