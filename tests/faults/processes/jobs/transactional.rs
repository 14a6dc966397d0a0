//! Three processes schedule a transactional job through kills, rolling restarts and the loss of the store's data.
//!
//! The periods follow the real clock, so a slow machine can let one end before its repeat. The test then starts again.
//! A second row for a period fails it at once.

use std::{
    env,
    time::{Duration, Instant},
};

use tokio::{sync::Notify, time::sleep};
use zklock::{
    Due, Locks,
    sqlx::{self, PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{
    Outcome, PATIENCE,
    child::{Child, hear, say},
    empty,
    process::{DATABASE, URL},
};
use zklock_testkit::{Proxy, Redis, Request, Signal};

use super::history::millis;

const SESSION: Duration = Duration::from_secs(2);

/// A period has time for the end of two sessions.
const PERIOD: Duration = Duration::from_secs(8);

/// Lets the child's body return.
static MAY_COMMIT: Notify = Notify::const_new();

#[zk_lock(path = "/jobs/payout", once_per = PERIOD, timeout = "1m", transactional)]
async fn payout(#[due] due: Due, #[tx] tx: &mut PgConnection) -> anyhow::Result<()> {
    let period = i64::try_from(millis(due.time()) / 1000 / PERIOD.as_secs())?;
    sqlx::query("INSERT INTO ledger VALUES ($1)").bind(period).execute(tx).await?;

    let may_commit = MAY_COMMIT.notified();
    say(&format!("started {period}"));
    may_commit.await;
    Ok(())
}

pub(crate) async fn child() -> Outcome {
    let pool = PgPool::connect(&env::var(DATABASE)?).await?;
    let locks =
        Locks::builder(&env::var(URL)?).pool(pool).session_timeout(SESSION).connect_timeout(PATIENCE).await?;
    std::thread::spawn(|| {
        while hear().is_ok() {
            MAY_COMMIT.notify_waiters();
        }
    });

    let draining = locks.drain_on_signal()?;
    locks.schedule(payout)?;
    draining.await;
    locks.shutdown(Duration::ZERO).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g14_each_period_has_one_row_with_the_locks_on_redis() -> Outcome {
    let server = Redis::start(&["--appendonly", "yes"]).await?;
    let lose_data = async |_: &PgPool| Ok(server.command("FLUSHALL").map(drop)?);
    check(Some(&server.url()), lose_data).await
}

#[tokio::test(flavor = "multi_thread")]
async fn g14_each_period_has_one_row_with_the_locks_in_the_database() -> Outcome {
    let lose_data = async |pool: &PgPool| {
        Ok(sqlx::raw_sql("DELETE FROM zklock_permits").execute(pool).await.map(drop)?)
    };
    check(None, lose_data).await
}

/// `store` is the address of the lock store, or `None` for the job's database.
async fn check(store: Option<&str>, lose_data: impl AsyncFn(&PgPool) -> Outcome) -> Outcome {
    let mut gaps = Vec::new();
    for _ in 0..3 {
        let mut fleet = Fleet::start(store).await?;
        let first = inject_faults(&mut fleet, &lose_data).await?;

        let ledger = fleet.ledger().await?;
        assert!(ledger.is_sorted_by(|earlier, later| earlier < later), "a period has two rows: {ledger:?}");
        if ledger.iter().copied().eq(first..first + 4) {
            return Ok(());
        }
        gaps.push((first, ledger));
    }
    Err(format!("every ledger lacks a period: {gaps:?}").into())
}

/// Disturbs three periods, and lets a fourth commit. Returns the first of them.
async fn inject_faults(fleet: &mut Fleet, lose_data: impl AsyncFn(&PgPool) -> Outcome) -> Outcome<i64> {
    // The first run is killed before its COMMIT, and the repeat after its COMMIT.
    let (running, first) = fleet.next_run().await?;
    fleet.replace(running, Signal::Kill)?;
    fleet.kill_after_commit().await?;

    // A deployment interrupts the run three times.
    for _ in 0..3 {
        let (running, _) = fleet.next_run().await?;
        fleet.replace(running, Signal::Terminate)?;
    }
    let (running, _) = fleet.next_run().await?;
    fleet.children[running].tell("commit")?;

    // The store forgets a run that has committed, and whose process cannot write the record back.
    fleet.kill_after_commit().await?;
    lose_data(&fleet.pool).await?;

    let (running, last) = fleet.next_run().await?;
    fleet.children[running].tell("commit")?;
    zklock_fixtures::until("the last row", async || {
        fleet.ledger().await.is_ok_and(|rows| rows.contains(&last))
    })
    .await?;
    Ok(first)
}

struct Fleet {
    store: String,
    pool: PgPool,
    /// Carries the transactions of the children.
    proxy: Proxy,
    database: String,
    /// All processes, including those that have ended.
    children: Vec<Child>,
}

impl Fleet {
    async fn start(store: Option<&str>) -> Outcome<Self> {
        let (url, _) = empty::postgres().await?;
        let pool = PgPool::connect(&url).await?;
        sqlx::raw_sql("CREATE TABLE ledger (period BIGINT NOT NULL)").execute(&pool).await?;

        let proxy = Proxy::start(&url).await?;
        let store = store.unwrap_or(&url).to_owned();
        let mut fleet = Self { store, pool, database: proxy.url(&url), proxy, children: Vec::new() };
        (0..3).try_for_each(|_| fleet.add())?;
        Ok(fleet)
    }

    fn add(&mut self) -> Outcome {
        self.children.push(Child::start("payout", &[(URL, &self.store), (DATABASE, &self.database)])?);
        Ok(())
    }

    fn replace(&mut self, child: usize, signal: Signal) -> Outcome {
        self.children[child].signal(signal)?;
        self.add()
    }

    /// Lets the next run commit, and kills its process before that learns of the commit.
    async fn kill_after_commit(&mut self) -> Outcome {
        let (running, _) = self.next_run().await?;
        let commit = self.proxy.hold_reply(Request::Commit, 1);
        self.children[running].tell("commit")?;
        commit.fired().await?;
        self.replace(running, Signal::Kill)
    }

    /// Returns the next child whose body has written its row, and the period of that row.
    async fn next_run(&self) -> Outcome<(usize, i64)> {
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            for (index, child) in self.children.iter().enumerate() {
                if let Ok(period) = child.says_within(Duration::ZERO, "started") {
                    return Ok((index, period.trim().parse()?));
                }
            }
            sleep(Duration::from_millis(10)).await;
        }
        Err("no process has started the job".into())
    }

    async fn ledger(&self) -> Outcome<Vec<i64>> {
        Ok(sqlx::query_scalar("SELECT period FROM ledger ORDER BY period").fetch_all(&self.pool).await?)
    }
}
