//! The waiters of one path queue for a full pool side by side, instead of each under the lock.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::try_join_all;
use tokio::{task::JoinSet, time::sleep};
use zklock::{
    Error, Locks,
    sqlx::{Pool, pool::PoolOptions},
    zk_lock,
};
use zklock_fixtures::{Outcome, PATIENCE, chroot, soon, until, with_long_limits};

use super::{Connection, Database, empty_database};

const CONNECTIONS: u32 = 4;
const BUYERS: u32 = 6;

tokio::task_local!(static BUYER: u32);

#[zk_lock(path = "/events/1", locks = locks, transactional)]
async fn buy(locks: &Locks, #[tx] _tx: &mut Connection) -> Result<(), Error> {
    Ok(())
}

struct Sale {
    locks: Locks,
    pool: Pool<Database>,
    /// The buyers that have got a connection, as the pool's hook has seen them.
    served: Arc<Mutex<Vec<u32>>>,
}

impl Sale {
    async fn open(store: &str, url: &str) -> Outcome<Self> {
        let served = Arc::<Mutex<Vec<u32>>>::default();
        let list = served.clone();
        let options = PoolOptions::new().max_connections(CONNECTIONS).before_acquire(move |_, _| {
            list.lock().unwrap().extend(BUYER.try_get());
            Box::pin(async { Ok(true) })
        });

        let pool = options.acquire_timeout(PATIENCE).connect(url).await?;
        let locks = with_long_limits(store).pool(pool.clone()).await?;
        buy(&locks).await?;
        Ok(Self { locks, pool, served })
    }

    /// Lets the buyers queue behind a holder while the pool is full, and then frees the pool. Returns the buyers that
    /// have taken a connection by then, and all connections that buyers have taken. If `outlasts_loans`, the holder
    /// stays until the buyers have returned their connections.
    async fn play(&self, outlasts_loans: bool) -> Outcome<(Vec<u32>, usize)> {
        let holder = self.locks.mutex("/events/1").acquire().await?;
        let queries = try_join_all((0..CONNECTIONS).map(|_| self.pool.acquire())).await?;
        self.served.lock().unwrap().clear();

        let mut calls = JoinSet::new();
        for buyer in 0..BUYERS {
            let locks = self.locks.clone();
            calls.spawn(BUYER.scope(buyer, async move { buy(&locks).await }));
            until("the buyer's wait", async || self.locks.snapshot().waiting.len() > buyer as usize).await?;
        }

        // This is the pool's delay. The application's next queries join the pool's queue behind the buyers.
        sleep(Duration::from_millis(700)).await;
        drop(queries);
        let wanted = if outlasts_loans { CONNECTIONS } else { CONNECTIONS / 2 };
        drop(soon("the next queries", try_join_all((0..wanted).map(|_| self.pool.acquire()))).await?);
        let mut early = self.served.lock().unwrap().clone();
        early.sort_unstable();

        drop(holder);
        calls.join_all().await.into_iter().collect::<Result<(), _>>()?;
        Ok((early, self.served.lock().unwrap().len()))
    }

    /// Repeats the scene until the machine is quick enough for the `expected` result.
    async fn reaches(&self, outlasts_loans: bool, expected: u32) -> Outcome {
        let mut results = Vec::new();
        while results.last() != Some(&(vec![0, 1], expected as usize)) {
            assert!(results.len() < 20, "{results:?}");
            let result = self.play(outlasts_loans).await?;
            assert!(result.0.len() <= 2, "the waiters {:?} have taken over half of the pool", result.0);
            results.push(result);
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_waiters_begin_on_the_connections_that_they_have_waited_for() -> Outcome {
    let (url, _owner) = empty_database().await?;
    Sale::open(&url, &url).await?.reaches(false, BUYERS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_waiters_of_a_slow_holder_return_their_connections() -> Outcome {
    let (url, _owner) = empty_database().await?;
    let chroot = chroot().await?;
    Sale::open(&chroot.url(), &url).await?.reaches(true, BUYERS + 2).await
}
