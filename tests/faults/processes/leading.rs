//! Tests of leaders that are killed, paused or cut off. Each leader logs its token in the database,
//! which shows who led when.

use std::{
    env,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use zklock::{
    FencingToken, Guard,
    sqlx::{self, PgConnection},
    zk_lock,
};
use zklock_fixtures::{
    Outcome, Problem,
    child::{Child, hear, say},
    process::{DATABASE, MODE, Process, SESSION, URL},
    shared_store::{Storage, Store},
    until,
};
use zklock_testkit::{Direction, Proxy, Signal, send_signal};

zklock_fixtures::on_every_shared_store! {
    a_killed_leader_is_replaced_after_its_session_timeout
    a_paused_leader_writes_nothing_when_it_resumes
}

/// These tests leave out SQLite, which has no network connection to cut.
mod cut_off {
    use super::a_disconnected_leader_stops_before_the_next_term_begins;

    zklock_fixtures::on_every_shared_store! { zookeeper: ZooKeeper, a_disconnected_leader_stops_before_the_next_term_begins }
    zklock_fixtures::on_every_shared_store! { postgres: Postgres, a_disconnected_leader_stops_before_the_next_term_begins }
    zklock_fixtures::on_every_shared_store! { mariadb: MariaDb, a_disconnected_leader_stops_before_the_next_term_begins }
    zklock_fixtures::on_every_shared_store! { redis: Redis, a_disconnected_leader_stops_before_the_next_term_begins }
}

const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
/// How much longer than the session timeout a takeover may take here. The tests of the queue engine
/// and of ZooKeeper's leases check the exact bound on a controlled clock.
const SLACK: Duration = Duration::from_secs(10);

struct Stage {
    storage: Storage,
    process: Process,
}

impl Stage {
    async fn set(store: Store) -> Outcome<Self> {
        let storage = store.create("leading").await?;
        let process = Process::open(&storage.url, &storage.database, Duration::from_secs(10)).await?;
        let table = "CREATE TABLE steps (id bigserial PRIMARY KEY, token text NOT NULL)";
        sqlx::query(table).execute(&process.pool).await?;
        Ok(Self { storage, process })
    }

    fn child(&self, url: &str, mode: &str) -> Outcome<Child> {
        let session = SESSION_TIMEOUT.as_millis().to_string();
        Child::start(
            "lead",
            &[(URL, url), (DATABASE, &self.storage.database), (SESSION, &session), (MODE, mode)],
        )
    }

    /// Starts a candidate, and returns once the queue has at least `position` entries.
    async fn stand_by(&self, position: usize, mode: &str) -> Outcome<Child> {
        let child = self.child(&self.storage.url, mode)?;
        self.wait_for_queue(position).await?;
        Ok(child)
    }

    async fn wait_for_queue(&self, position: usize) -> Outcome {
        until("an entry in the queue", async || {
            self.process.locks.inspect("/indexer").await.is_ok_and(|queue| queue.len() >= position)
        })
        .await
    }

    async fn steps(&self) -> Outcome<Vec<String>> {
        Ok(sqlx::query_scalar("SELECT token FROM steps ORDER BY id").fetch_all(&self.process.pool).await?)
    }

    /// Checks that there were `terms` terms, and that no leader wrote after its successor had
    /// started.
    async fn had_one_leader_at_a_time(&self, terms: usize) -> Outcome {
        let mut steps = self.steps().await?;
        assert!(steps.is_sorted(), "an older leader was at work after a newer one: {steps:?}");
        steps.dedup();
        assert_eq!(steps.len(), terms, "{steps:?}");
        Ok(())
    }
}

async fn a_killed_leader_is_replaced_after_its_session_timeout(store: Store) -> Outcome {
    let stage = Stage::set(store).await?;
    let first = stage.stand_by(1, FENCED).await?;
    first.says("leads")?;
    first.says("works")?;
    let second = stage.stand_by(2, FENCED).await?;
    let killed = Instant::now();
    first.signal(Signal::Kill)?;
    second.says("leads")?;
    let took = killed.elapsed();
    assert!(took <= SESSION_TIMEOUT + SLACK, "it took {took:?}");
    second.says("works")?;
    stage.had_one_leader_at_a_time(2).await
}

async fn a_paused_leader_writes_nothing_when_it_resumes(store: Store) -> Outcome {
    let stage = Stage::set(store).await?;
    let mut first = stage.stand_by(1, STOPS).await?;
    first.says("leads")?;
    first.says("works")?;
    let second = stage.stand_by(2, FENCED).await?;
    first.tell("stop")?;
    first.says("stops")?;
    second.says("leads")?;
    second.says("works")?;
    first.signal(Signal::Continue)?;
    // The resumed process rejoins the queue.
    stage.wait_for_queue(2).await?;
    second.signal(Signal::Kill)?;
    first.says("leads")?;
    first.says("works")?;
    stage.had_one_leader_at_a_time(3).await
}

async fn a_disconnected_leader_stops_before_the_next_term_begins(store: Store) -> Outcome {
    let stage = Stage::set(store).await?;
    let proxy = Proxy::start(&stage.storage.url).await?;
    // The leader can still reach its database and is not fenced, so only its own lease timer can
    // stop it.
    let first = stage.child(&proxy.url(&stage.storage.url), BARE)?;
    first.says("leads")?;
    first.says("works")?;
    let second = stage.stand_by(2, BARE).await?;
    proxy.black_hole(Direction::Both);
    second.says("leads")?;
    second.says("works")?;
    proxy.heal()?;
    stage.wait_for_queue(2).await?;
    second.signal(Signal::Kill)?;
    first.says("leads")?;
    first.says("works")?;
    stage.had_one_leader_at_a_time(3).await
}

#[zk_lock(path = "/indexer", timeout = "60s", locks = process.locks, transactional)]
async fn step(process: &Process, #[tx] tx: &mut PgConnection, #[guard] guard: &Guard) -> Result<(), Problem> {
    Ok(insert(tx, guard.fencing_token()).await?)
}

/// Sends SIGSTOP to this process in the middle of a step. Its locked fence row blocks the next
/// leader's first step until `timeout` expires, which must therefore exceed the session timeout.
#[zk_lock(path = "/indexer", timeout = "8s", locks = process.locks, transactional)]
async fn stop_in_a_step(process: &Process, #[tx] tx: &mut PgConnection, #[guard] guard: &Guard) -> Outcome {
    say("stops");
    send_signal(std::process::id(), Signal::Stop)?;
    loop {
        insert(tx, guard.fencing_token()).await?;
    }
}

async fn insert(connection: &mut PgConnection, token: FencingToken) -> sqlx::Result<()> {
    let text = "INSERT INTO steps (token) VALUES ($1)";
    sqlx::query(text).bind(token.to_string()).execute(connection).await.map(drop)
}

/// The mode of a leader that writes without a transaction.
const BARE: &str = "bare";
const FENCED: &str = "fenced";
/// The mode of a fenced leader that stops its own process in its first term, when the parent says
/// so.
const STOPS: &str = "stops";

/// Runs in a child process. While it leads, it writes one step after another.
pub(crate) async fn child() -> Outcome {
    let process = Arc::new(Process::of_child().await?);
    let locks = process.locks.clone();
    let mode = env::var(MODE)?;
    let (is_fenced, stops) = (mode != BARE, AtomicBool::new(mode == STOPS));
    let leads = locks.lead("/indexer", move |term| {
        let (process, stops) = (process.clone(), stops.swap(false, Ordering::Relaxed));
        async move {
            say("leads");
            for number in 0.. {
                if is_fenced {
                    step(&process).await?;
                } else {
                    insert(&mut *process.pool.acquire().await?, term.fencing_token()).await?;
                }
                if number == 0 {
                    say("works");
                }
                if stops {
                    tokio::task::spawn_blocking(hear).await??;
                    stop_in_a_step(&process).await?;
                }
                tokio::time::sleep(Duration::from_millis(25)).await;
            }
            Ok(())
        }
    });
    Ok(leads.await?)
}
