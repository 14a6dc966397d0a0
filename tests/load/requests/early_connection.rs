//! With the locks in ZooKeeper, a call takes its connection while it waits for the grant, and so needs six serial
//! round trips.
//!
//! A call gives an early connection back after at most 100 ms. A test that needs one at the grant therefore repeats its
//! scene until the machine is quick enough.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use futures_util::{FutureExt as _, future::try_join_all};
use tokio::task::JoinHandle;
use zklock::{
    Guard, Locks,
    sqlx::{Executor as _, Pool, pool::PoolOptions},
    zk_lock,
};
use zklock_fixtures::{Outcome, Problem, empty::chroot, queued, soon, until, with_long_limits};
use zklock_testkit::{Chroot, Direction, Op, Proxy, Request};

use super::{Connection, Database, Shop, empty_database};

/// The round trips from the grant on: BEGIN with the fence row, the body's two statements, the check and COMMIT.
const UNDER_THE_LOCK: u64 = 5;

#[zk_lock(path = "/accounts/{account}", locks = locks, transactional)]
async fn pay(locks: &Locks, account: u32, #[tx] tx: &mut Connection) -> Result<(), Problem> {
    tx.execute("SELECT count(*) FROM payments").await?;
    tx.execute("INSERT INTO payments VALUES (1)").await?;
    Ok(())
}

struct Service {
    shop: Shop,
    zookeeper: Proxy,
    /// The locks of another process.
    peer: Locks,
    /// Counts the idle connections that the pool has pinged and handed out.
    pings: Arc<AtomicU32>,
    _chroot: Chroot,
}

impl Service {
    /// Opens a service whose connections have all run a transaction.
    async fn open(connections: u32) -> Outcome<Self> {
        let (url, _) = empty_database().await?;
        let chroot = chroot().await?;
        let database = Proxy::start(&url).await?;
        let zookeeper = Proxy::start(chroot.url()).await?;

        let pings = Arc::new(AtomicU32::new(0));
        let counter = pings.clone();
        let options =
            PoolOptions::<Database>::new().max_connections(connections).before_acquire(move |_, _| {
                counter.fetch_add(1, SeqCst);
                Box::pin(async { Ok(true) })
            });
        let pool = options.connect(&database.url(&url)).await?;
        pool.execute("CREATE TABLE payments (cents int)").await?;

        let locks = with_long_limits(&zookeeper.url(&chroot.url())).pool(pool.clone()).await?;
        let peer = with_long_limits(&chroot.url()).await?;
        // The longer round trip gives a call the longest loan of a connection.
        database.delay(Duration::from_millis(10), Direction::ToClient);
        for _ in 0..3 {
            pay(&locks, 1).await?;
        }

        let shop = Shop { proxy: Some(database), ..Shop::at(&url, locks, pool)? };
        let service = Self { shop, zookeeper, peer, pings, _chroot: chroot };
        service.settle().await?;
        Ok(service)
    }

    /// Waits until the earlier calls have returned their connections and deleted their nodes.
    async fn settle(&self) -> Outcome {
        until("idle connections", async || in_use(&self.shop.pool) == 0).await?;
        queued(&self.peer, "/accounts/1", 0).await
    }

    fn start(&self, account: u32) -> JoinHandle<Result<(), Problem>> {
        let locks = self.shop.locks.clone();
        tokio::spawn(async move { pay(&locks, account).await })
    }

    fn pings(&self) -> u32 {
        self.pings.load(SeqCst)
    }

    /// Returns `false` if the pool has not handed out another connection within the time of a loan.
    async fn has_lent(&self, earlier_pings: u32) -> bool {
        let lent = until("a ping", async || self.pings() > earlier_pings);
        tokio::time::timeout(Duration::from_millis(500), lent).await.is_ok()
    }

    /// Lets `grant` give `call` its lock, and counts the pings and messages from then until COMMIT.
    async fn count_from(&self, grant: impl FnOnce(), call: JoinHandle<Result<(), Problem>>) -> Outcome<u64> {
        let pings = self.pings();
        let messages = self.shop.proxy().count(Request::Any);
        let commit = self.shop.proxy().hold_request(Request::Commit, 1);

        grant();
        commit.fired().await?;
        let round_trips = u64::from(self.pings() - pings) + messages.seen();

        commit.release();
        call.await??;
        Ok(round_trips)
    }
}

fn in_use(pool: &Pool<Database>) -> usize {
    (pool.size() as usize).saturating_sub(pool.num_idle())
}

async fn hold(locks: &Locks, account: u32) -> Outcome<Guard> {
    Ok(locks.mutex(format!("/accounts/{account}")).ignore_transactions().acquire().await?)
}

/// Repeats `scene` until it returns `expected`.
async fn reaches<T: PartialEq + std::fmt::Debug>(
    expected: T,
    scene: impl AsyncFn() -> Outcome<T>,
) -> Outcome {
    let mut results = Vec::new();
    while results.last() != Some(&expected) {
        assert!(results.len() < 50, "expected {expected:?}, but got {results:?}");
        results.push(scene().await?);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_uncontended_call_needs_six_serial_round_trips() -> Outcome {
    let service = Service::open(10).await?;

    reaches((1, UNDER_THE_LOCK), async || {
        service.settle().await?;
        let pings = service.pings();
        let requests = service.zookeeper.count(Request::Any);
        let create = service.zookeeper.hold_reply(Request::Any, 1);

        let call = service.start(1);
        create.fired().await?;
        service.has_lent(pings).await;
        let to_zookeeper = requests.seen();
        Ok((to_zookeeper, service.count_from(|| create.release(), call).await?))
    })
    .await
}

/// The sixth round trip is the previous holder's delete, which a handover within the process does not await.
#[tokio::test(flavor = "multi_thread")]
async fn a_handover_needs_five_round_trips_after_the_release() -> Outcome {
    let service = Service::open(10).await?;

    for holder in [&service.peer, &service.shop.locks] {
        reaches(UNDER_THE_LOCK, async || {
            service.settle().await?;
            let first = hold(holder, 1).await?;
            let holder = holder.clone();
            let second = tokio::spawn(async move { hold(&holder, 1).await.unwrap() });
            queued(&service.peer, "/accounts/1", 2).await?;

            // The call is third, so it returns the connection that it took while ZooKeeper answered.
            let call = service.start(1);
            queued(&service.peer, "/accounts/1", 3).await?;
            until("the connection's return", async || in_use(&service.shop.pool) == 0).await?;

            let pings = service.pings();
            drop(first);
            let second = second.await?;
            service.has_lent(pings).await;
            service.count_from(|| drop(second), call).await
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_leave_half_of_the_pool_free_and_soon_all_of_it() -> Outcome {
    let service = Service::open(10).await?;
    let guards = try_join_all((0..30).map(|account| hold(&service.peer, account))).await?;

    let calls: Vec<_> = (0..30).map(|account| service.start(account)).collect();
    for account in 0..30 {
        queued(&service.peer, &format!("/accounts/{account}"), 2).await?;
    }
    until("the connections' return", async || in_use(&service.shop.pool) == 0).await?;

    // The pool closes no connection, so its size is the most that were in use.
    assert!(service.shop.pool.size() <= 5, "{} connections", service.shop.pool.size());
    drop(guards);
    for call in calls {
        call.await??;
    }
    assert_eq!(service.shop.count("payments").await?, 3 + 30);
    Ok(())
}

/// ZooKeeper reports that the call is not next long before the pool has its connection.
#[tokio::test(flavor = "multi_thread")]
async fn the_hooks_of_the_pool_see_the_callers_task_local_values() -> Outcome {
    tokio::task_local!(static TENANT: u32);

    let service = Service::open(10).await?;
    let (tenant_sender, mut tenants) = tokio::sync::mpsc::unbounded_channel();
    let (is_open, gate) = tokio::sync::watch::channel(false);
    let options = PoolOptions::<Database>::new().after_connect(move |_, _| {
        let (tenants, mut gate) = (tenant_sender.clone(), gate.clone());
        Box::pin(async move {
            gate.wait_for(|is_open| *is_open).await.unwrap();
            tenants.send(TENANT.try_get().ok()).unwrap();
            Ok(())
        })
    });
    let pool = options.connect_lazy(&service.shop.url)?;

    let first = hold(&service.peer, 1).await?;
    let peer = service.peer.clone();
    let second = tokio::spawn(async move { hold(&peer, 1).await.map(drop).unwrap() });
    queued(&service.peer, "/accounts/1", 2).await?;
    let listings = service.zookeeper.count(Op::GetChildren);
    let lock = service.shop.locks.mutex("/accounts/1");
    let call = TENANT.scope(7, lock.transaction_on(&pool, async |_: &mut Connection| Ok::<_, Problem>(())));

    let connect = async {
        until("the call's position", async || listings.seen() > 0).await?;
        queued(&service.shop.locks, "/accounts/1", 3).await?;
        is_open.send_replace(true);
        let tenant = soon("the hook", tenants.recv()).await;
        drop(first);
        Outcome::Ok(tenant)
    };
    let (called, tenant) = tokio::join!(call, connect);

    called?;
    second.await?;
    assert_eq!(tenant?, Some(Some(7)));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_pool_lends_no_connection_before_the_grant() -> Outcome {
    let service = Service::open(2).await?;
    let guard = hold(&service.peer, 1).await?;
    let pings = service.pings();

    let call = service.start(1);
    queued(&service.peer, "/accounts/1", 2).await?;

    assert_eq!((service.pings(), in_use(&service.shop.pool)), (pings, 0));
    drop(guard);
    Ok(call.await??)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_dies_before_the_grant_is_replaced() -> Outcome {
    let service = Service::open(10).await?;

    reaches(true, async || {
        // The cut of an earlier round has left no idle connection.
        pay(&service.shop.locks, 1).await?;
        service.settle().await?;
        let payments = service.shop.number("SELECT count(*) FROM payments").await?;
        let pings = service.pings();
        let create = service.zookeeper.hold_reply(Request::Any, 1);

        let call = service.start(1);
        create.fired().await?;
        let was_lent = service.has_lent(pings).await;
        service.shop.proxy().cut();
        create.release();
        let was_kept = in_use(&service.shop.pool) == 1;

        call.await??;
        assert_eq!(service.shop.number("SELECT count(*) FROM payments").await?, payments + 1);
        Ok(was_lent && was_kept)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_that_is_dropped_outside_the_runtime_returns_its_connection() -> Outcome {
    let service = Service::open(10).await?;
    let _guard = hold(&service.peer, 1).await?;

    let mut call = Box::pin(pay(&service.shop.locks, 1));
    // The first poll asks for both the lock and the connection.
    assert!((&mut call).now_or_never().is_none());
    assert_eq!(in_use(&service.shop.pool), 1);
    std::thread::scope(|scope| scope.spawn(move || drop(call)).join().unwrap());

    until("the connection's return", async || in_use(&service.shop.pool) == 0).await?;
    soon("the node's deletion", queued(&service.peer, "/accounts/1", 1)).await
}
