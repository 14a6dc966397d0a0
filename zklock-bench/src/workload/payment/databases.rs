//! The payment variants for each database.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use zklock::{
    Locks,
    sqlx::{
        self, AssertSqlSafe, Connection as _, PgPool, Pool,
        pool::PoolOptions,
        postgres::{PgAdvisoryLock, PgAdvisoryLockKey, PgConnectOptions},
        query, query_scalar, raw_sql,
        sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteSynchronous},
    },
    zk_lock,
};

use super::{
    ACCOUNTS, BY_HAND, Load, ON_ZOOKEEPER, ONCE, Store, TASKS, ZKLOCK, delay,
    measure::{Neighbours, Payment, Series, Variant, compare, neighbours},
};
use crate::{bench::Bench, warm_up};

/// The time limit for waiting and for holding. It is long so that a stall of the machine does not
/// end the benchmark.
const LIMIT: Duration = Duration::from_mins(1);

/// The measurements on one database.
pub(super) struct Comparison {
    pub(super) store: Store,
    pub(super) version: String,
    pub(super) series: Vec<Series>,
    /// The results with one crowded key, which are only measured on PostgreSQL.
    pub(super) neighbours: Vec<Neighbours>,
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
                     INSERT INTO accounts VALUES {rows}",
                    rows = rows.join(", ")
                );
                raw_sql(AssertSqlSafe(text)).execute(pool).await?;
                Ok(())
            }

            /// Returns the variants that every database has.
            pub(super) fn variants(pool: &Pool<$db>, locks: &Locks) -> [Variant; 3] {
                static REQUESTS: AtomicU64 = AtomicU64::new(0);
                [
                    Variant::new(BY_HAND, pool, by_hand),
                    Variant::new(ZKLOCK, locks, |locks, payment| under_lock(locks, "accounts", payment)),
                    Variant::new(ONCE, locks, |locks, payment| {
                        once(locks, payment, REQUESTS.fetch_add(1, Ordering::Relaxed))
                    }),
                ]
            }

            /// Returns the sum of all accounts.
            pub(super) async fn balance(pool: &Pool<$db>) -> anyhow::Result<i64> {
                let cents: Vec<i64> = query_scalar("SELECT cents FROM accounts").fetch_all(pool).await?;
                Ok(cents.iter().sum())
            }

            async fn by_hand(pool: Pool<$db>, payment: Payment) -> anyhow::Result<()> {
                let mut tx = pool.begin_with($begin).await?;
                pay(&mut tx, concat!("SELECT cents FROM accounts WHERE id = ", $first, $lock), payment)
                    .await?;
                Ok(tx.commit().await?)
            }

            #[zk_lock(path = "/{root}/{payment.key}", locks = locks, transactional)]
            pub(super) async fn under_lock(
                locks: Locks,
                root: &str,
                payment: Payment,
                #[tx] tx: &mut $connection,
            ) -> anyhow::Result<()> {
                pay(tx, READ, payment).await
            }

            #[zk_lock(path = "/accounts/{payment.key}", once = "{request}", locks = locks, transactional)]
            async fn once(
                locks: Locks,
                payment: Payment,
                request: u64,
                #[tx] tx: &mut $connection,
            ) -> anyhow::Result<()> {
                pay(tx, READ, payment).await
            }

            pub(super) const READ: &str = concat!("SELECT cents FROM accounts WHERE id = ", $first);

            pub(super) async fn pay(
                tx: &mut $connection,
                read: &'static str,
                payment: Payment,
            ) -> anyhow::Result<()> {
                let cents: i64 = query_scalar(read).bind(payment.account).fetch_one(&mut *tx).await?;
                if payment.is_slow {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                let write = query(concat!("UPDATE accounts SET cents = ", $first, " WHERE id = ", $second));
                write.bind(cents + 1).bind(payment.account).execute(tx).await?;
                Ok(())
            }
        }
    };
}

shop!(on_postgres, sqlx::Postgres, sqlx::PgConnection, begin: "BEGIN", lock: " FOR UPDATE", "$1", "$2");
shop!(on_mysql, sqlx::MySql, sqlx::MySqlConnection, begin: "BEGIN", lock: " FOR UPDATE", "?", "?");
shop!(on_sqlite, sqlx::Sqlite, sqlx::SqliteConnection, begin: "BEGIN IMMEDIATE", lock: "", "?", "?");

pub(super) async fn postgres(bench: &mut Bench<'_>, url: &str) -> anyhow::Result<Comparison> {
    let connect = async |options: PgConnectOptions| {
        let pool = PoolOptions::new().max_connections(TASKS).connect_with(options).await?;
        let locks = Locks::database(pool.clone()).default_timeout(LIMIT).default_wait(LIMIT).await?;
        let [by_hand, zklock, once] = on_postgres::variants(&pool, &locks);
        let in_transaction = Variant::new("`pg_advisory_xact_lock`", &pool, by_transaction_lock);
        let in_session = Variant::new("sqlx's `PgAdvisoryLock`", &pool, by_session_lock);
        anyhow::Ok((pool, locks, vec![by_hand, zklock, once, in_transaction, in_session]))
    };
    let options: PgConnectOptions = url.parse()?;
    let (pool, locks, mut variants) = connect(options.clone()).await?;
    let proxy = delay::start(options.get_port())?;
    let (_, delayed_locks, delayed) = connect(options.port(proxy)).await?;
    let mut opened = vec![locks, delayed_locks];
    on_postgres::create(&pool, "WITH (fillfactor = 50)").await?;
    variants[1].visit_all().await?;

    if bench.plan.stores.contains(&Store::Zookeeper)
        && let Some(zookeeper) = Store::Zookeeper.start(bench).await?
    {
        warm_up::run(bench).await?;
        let locks = Locks::builder(&zookeeper.url)
            .pool(pool.clone())
            .default_timeout(LIMIT)
            .default_wait(LIMIT)
            .await?;
        // A different lock store needs its own fence rows, so this variant uses different paths.
        let variant = Variant::new(ON_ZOOKEEPER, &locks, |locks, payment| {
            on_postgres::under_lock(locks, "zookeeper", payment)
        });
        variant.visit_all().await?;
        variants.push(variant);
        opened.push(locks);
    }

    let mut loads = Load::DIRECT.map(|load| (load, &variants[..])).to_vec();
    loads.push((Load::OnePathDelayed, &delayed));
    let balance = async || on_postgres::balance(&pool).await;
    let series = compare(bench, &loads, &balance).await?;
    let neighbours = neighbours(bench, &[&variants[0], &variants[1]], &balance).await?;
    for locks in opened {
        locks.close().await;
    }
    let version = query_scalar("SELECT split_part(version(), ' ', 2)").fetch_one(&pool).await?;
    Ok(Comparison { store: Store::Postgres, version, series, neighbours })
}

async fn by_transaction_lock(pool: PgPool, payment: Payment) -> anyhow::Result<()> {
    let mut tx = pool.begin().await?;
    query("SELECT pg_advisory_xact_lock($1)").bind(payment.key).execute(&mut *tx).await?;
    on_postgres::pay(&mut tx, on_postgres::READ, payment).await?;
    Ok(tx.commit().await?)
}

async fn by_session_lock(pool: PgPool, payment: Payment) -> anyhow::Result<()> {
    let lock = PgAdvisoryLock::with_key(PgAdvisoryLockKey::BigInt(payment.key));
    let mut guard = lock.acquire(pool.acquire().await?).await?;
    let mut tx = guard.as_mut().begin().await?;
    on_postgres::pay(&mut tx, on_postgres::READ, payment).await?;
    tx.commit().await?;
    guard.release_now().await?;
    Ok(())
}

/// Measures MariaDB or MySQL, depending on `store`.
pub(super) async fn mysql(bench: &Bench<'_>, store: Store, url: &str) -> anyhow::Result<Comparison> {
    let pool = PoolOptions::new().max_connections(TASKS).connect(url).await?;
    on_mysql::create(&pool, "ENGINE = InnoDB").await?;
    let locks = Locks::database(pool.clone()).default_timeout(LIMIT).default_wait(LIMIT).await?;
    let variants = on_mysql::variants(&pool, &locks);
    variants[1].visit_all().await?;
    let loads = Load::DIRECT.map(|load| (load, &variants[..]));
    let series = compare(bench, &loads, async || on_mysql::balance(&pool).await).await?;
    locks.close().await;
    let version = query_scalar("SELECT SUBSTRING_INDEX(VERSION(), '-', 1)").fetch_one(&pool).await?;
    Ok(Comparison { store, version, series, neighbours: Vec::new() })
}

pub(super) async fn sqlite(bench: &Bench<'_>, url: &str) -> anyhow::Result<Comparison> {
    let options = url
        .parse::<SqliteConnectOptions>()?
        .journal_mode(SqliteJournalMode::Wal)
        .synchronous(if bench.setup.fsync { SqliteSynchronous::Full } else { SqliteSynchronous::Off })
        .busy_timeout(LIMIT);
    let pool = PoolOptions::new().max_connections(TASKS).connect_with(options).await?;
    on_sqlite::create(&pool, "WITHOUT ROWID").await?;
    let locks = Locks::database(pool.clone()).default_timeout(LIMIT).default_wait(LIMIT).await?;
    let variants = on_sqlite::variants(&pool, &locks);
    variants[1].visit_all().await?;
    let loads = Load::DIRECT.map(|load| (load, &variants[..]));
    let series = compare(bench, &loads, async || on_sqlite::balance(&pool).await).await?;
    locks.close().await;
    let version = query_scalar("SELECT sqlite_version()").fetch_one(&pool).await?;
    Ok(Comparison { store: Store::Sqlite, version, series, neighbours: Vec::new() })
}
