use std::time::{Duration, Instant};

use zklock::{
    Locks,
    sqlx::{self, PgConnection, PgPool, postgres::PgPoolOptions, query},
    zk_lock,
};
use zklock_testkit::Postgres;

use crate::{
    bench::Bench,
    contestant::Contestant::{self, PlainTransaction, PlainTransactionUnderLock, Transactional, Zklock},
    results::{Metric, Topic},
    stats::percentile,
};

async fn body(connection: &mut PgConnection, order: i64) -> Result<(), sqlx::Error> {
    query("UPDATE orders SET paid = paid + 1 WHERE id = $1").bind(order).execute(connection).await.map(drop)
}

async fn plain(pool: &PgPool, order: i64) -> Result<(), sqlx::Error> {
    let mut transaction = pool.begin().await?;
    body(&mut transaction, order).await?;
    transaction.commit().await
}

#[zk_lock(path = "/orders/{order}", locks = locks)]
async fn plain_under_lock(locks: &Locks, pool: &PgPool, order: i64) -> Result<(), anyhow::Error> {
    Ok(plain(pool, order).await?)
}

#[zk_lock(path = "/orders/{order}", locks = locks, transactional)]
async fn transactional(locks: &Locks, order: i64, #[tx] tx: &mut PgConnection) -> Result<(), anyhow::Error> {
    Ok(body(tx, order).await?)
}

const ORDERS: i64 = 100;

pub(super) async fn run(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let postgres = Postgres::builder().fsync(bench.setup.fsync).start().await?;
    let url = postgres.create_database("bench").await?;
    let table = format!(
        "CREATE TABLE orders (id bigint PRIMARY KEY, paid bigint NOT NULL); \
         INSERT INTO orders SELECT id, 0 FROM generate_series(0, {ORDERS}) id"
    );
    postgres.sql(&url, &table).await?;
    let pool = PgPoolOptions::new().max_connections(4).connect(&url).await?;
    let address = format!("zk://{}", bench.servers.chroot(Zklock).await?);
    for (topic, address) in [(Topic::Transaction, &address[..]), (Topic::TransactionInMemory, "memory:")] {
        let locks = Locks::builder(address).pool(pool.clone()).connect().await?;
        let case = bench.case(topic, 1);
        for round in 1..=bench.round_count() {
            // Run the calls in a task, as a web server would. Outside a task, every reply would
            // have to wake another thread.
            let calls = tokio::spawn(take_turns(locks.clone(), pool.clone(), bench.time())).await??;
            for (contestant, mut calls) in calls {
                let mut percent = |percent| percentile(&mut calls, percent) as f64 / 1e3;
                let sample = vec![(Metric::CallP50, percent(50)), (Metric::CallP99, percent(99))];
                bench.add(case, round, contestant, &sample);
            }
        }
        locks.close().await;
    }
    Ok(())
}

/// Returns the duration of each call in nanoseconds, by contestant. The contestants alternate after
/// every call, because the result is a difference between them and the disk can be twice as slow a
/// second later.
async fn take_turns(
    locks: Locks,
    pool: PgPool,
    time_each: Duration,
) -> anyhow::Result<[(Contestant, Vec<u64>); 3]> {
    let mut all = [PlainTransaction, PlainTransactionUnderLock, Transactional].map(|who| (who, Vec::new()));
    let begun = Instant::now();
    for order in (0..ORDERS).cycle() {
        if begun.elapsed() >= 3 * time_each {
            break;
        }
        for (contestant, calls) in &mut all {
            let called = Instant::now();
            match contestant {
                PlainTransactionUnderLock => plain_under_lock(&locks, &pool, order).await?,
                Transactional => transactional(&locks, order).await?,
                _ => plain(&pool, order).await?,
            }
            calls.push(u64::try_from(called.elapsed().as_nanos())?);
        }
        // Rotate the order too, so that no contestant always runs first.
        all.rotate_left(1);
    }
    Ok(all)
}
