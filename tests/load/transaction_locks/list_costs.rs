//! Limits what a list of 100 known and free paths costs its database.

use std::{sync::PoisonError, time::Duration};

use sqlx::{Pool, pool::PoolOptions};
use zklock::Locks;
use zklock_fixtures::{Outcome, PATIENCE, chroot, store::Store, until, with_long_limits};

use super::{
    COMMITS, Database, LIST_COSTS, Server,
    costs::{Sent, tap},
    lists::{commit_nothing, list},
};

/// The server counts the commits of all its databases, so this test has its own.
#[tokio::test(flavor = "multi_thread")]
async fn a_list_of_100_needs_few_round_trips_statements_and_commits() -> Outcome {
    let server = Server::start().await?;
    let redis = Store::redis().await?;
    let zookeeper = chroot().await?;
    let [in_transaction, in_queue, elsewhere] = LIST_COSTS;

    for (form, store, limits) in [
        ("transaction locks", None, in_transaction),
        ("the queue", None, in_queue),
        ("Redis", Some(redis.url.clone()), elsewhere),
        ("ZooKeeper", Some(zookeeper.url()), elsewhere),
    ] {
        let url = server.create_database("costs").await?;
        let (tapped, sent) = tap(&url).await?;
        // MySQL offers TLS by default, which would hide the statements.
        let tapped = tapped + if url.starts_with("mysql") { "?ssl-mode=disabled" } else { "" };
        let pool = PoolOptions::<Database>::new().max_connections(1).connect(&tapped).await?;
        let builder = with_long_limits(store.as_ref().unwrap_or(&tapped)).pool(pool.clone());
        let locks = builder.transaction_locks(form != "the queue").await?;
        let meter = Meter { locks, pool, sent, direct: Pool::connect(&url).await? };

        // The first calls create tables and rows, and a heartbeat or a slow reply adds to any call.
        let mut costs = Vec::new();
        while !costs.last().is_some_and(|cost: &[_; 3]| cost.iter().zip(&limits).all(|(is, most)| is <= most))
        {
            assert!(costs.len() < 50, "with {form}, the costs {costs:?} exceed {limits:?}");
            costs.push(meter.measure().await?);
        }
        println!("{form}: {costs:?}");
        assert!(costs.iter().flatten().all(|count| *count > 0), "{costs:?}");
        meter.locks.close().await;
    }
    Ok(())
}

struct Meter {
    locks: Locks,
    pool: Pool<Database>,
    sent: Sent,
    direct: Pool<Database>,
}

impl Meter {
    /// Returns the round trips, statements and writing transactions of one call, including its releases.
    async fn measure(&self) -> Outcome<[usize; 3]> {
        let before = self.commits().await?;
        *self.sent.lock().unwrap_or_else(PoisonError::into_inner) = (0, 0);

        commit_nothing(list(&self.locks, 0..100).timeout(Duration::from_mins(1))).await?;
        assert!(self.locks.flush(PATIENCE).await);
        until("an idle connection", async || self.pool.num_idle() == 1).await?;

        let (round_trips, statements) = *self.sent.lock().unwrap_or_else(PoisonError::into_inner);
        Ok([round_trips, statements, usize::try_from(self.commits().await? - before)?])
    }

    async fn commits(&self) -> Outcome<i64> {
        let rows = sqlx::raw_sql(COMMITS).fetch_all(&self.direct).await?;
        Ok(sqlx::Row::try_get(&rows[0], 0)?)
    }
}
