//! A holder: a child process that takes locks while faults are injected into it.
//!
//! The supervisor controls a holder with one-line commands on its standard input, and reads the
//! replies from its standard output.

use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Notify;
use zklock::sqlx::{Database, MySql, PgPool, Pool, pool::PoolOptions};
use zklock::{Error as LockError, Locks};

use super::args::HolderArgs;
use super::calls::{self, Runner, Work};
use super::log::Log;
use super::random::Random;
use super::store::SESSION;
use crate::error::Error;

/// The command to stop starting operations. The holder replies with [`DRAINED`] once all running
/// operations have finished.
pub(super) const DRAIN: &str = "drain";
pub(super) const DRAINED: &str = "drained";

/// The command to block all worker threads of the runtime, as blocking code in a task would. The
/// holder replies with [`BLOCKED`] and the number of blocked threads.
pub(super) const BLOCK: &str = "block";
pub(super) const BLOCKED: &str = "blocked";

/// The command to take and keep thousands of locks, like a service with one lock per customer. The
/// holder replies with [`HELD`] and the number of locks that it got.
pub(super) const HOLD_MANY: &str = "hold many";
pub(super) const HELD: &str = "held";

/// The command to unblock the worker threads. The holder replies with the same word.
pub(super) const UNBLOCK: &str = "unblock";

/// Runs operations until the supervisor sends [`DRAIN`]. When standard input is closed, closes the
/// locks and returns.
pub(super) async fn run(holding: HolderArgs) -> Result<(), Error> {
    crate::system::die_with_parent().map_err(Error::io("setting the parent death signal"))?;
    let commands = Arc::new(Commands::default());
    listen(commands.clone());
    let runner = open(&holding).await?;
    tokio::spawn(hold_many(runner.clone(), commands.clone()));
    let tasks: Vec<_> = (0..holding.tasks)
        .map(|task| tokio::spawn(keep_working(runner.clone(), holding.clone(), task, commands.clone())))
        .collect();
    for task in tasks {
        task.await.map_err(|error| Error::io("running operations")(error.into()))?;
    }
    answer(DRAINED).map_err(Error::io("answering the supervisor"))?;
    commands.ended().await;
    runner.locks.close().await;
    Ok(())
}

/// Connects to the lock store. Retries until it succeeds, because a holder may start during a
/// fault.
pub(super) async fn open(holding: &HolderArgs) -> Result<Arc<Runner>, Error> {
    let HolderArgs { name, locks, postgres, direct, log, .. } = holding;
    let log = Log::create(log).map_err(Error::io(format!("creating {}", log.display())))?;
    let mysql = locks.starts_with("mysql://").then(|| pool::<MySql>(locks)).transpose()?;
    let (pool, direct): (PgPool, _) = (pool(postgres)?, pool(direct)?);
    let has_ttl = locks.starts_with("zk://");
    let has_takeover = locks.starts_with("postgres");
    loop {
        let mut builder = Locks::builder(locks).identity(name.as_str()).session_timeout(SESSION);
        if let Some(mysql) = &mysql {
            builder = builder.pool(mysql.clone());
        }
        match builder.pool(pool.clone()).connect().await {
            Ok(locks) => {
                return Ok(Arc::new(Runner {
                    locks,
                    pool,
                    direct,
                    log,
                    has_ttl,
                    has_mysql: mysql.is_some(),
                    has_takeover,
                }));
            }
            Err(LockError::Unavailable { .. } | LockError::Backend { .. }) => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            Err(error) => {
                return Err(Error::io("connecting to the lock store")(std::io::Error::other(error)));
            }
        }
    }
}

fn pool<DB: Database>(url: &str) -> Result<Pool<DB>, Error> {
    let pool = PoolOptions::new().max_connections(6).acquire_timeout(Duration::from_secs(3));
    pool.connect_lazy(url)
        .map_err(|error| Error::io("parsing the database URL")(std::io::Error::other(error)))
}

async fn keep_working(runner: Arc<Runner>, holding: HolderArgs, task: usize, commands: Arc<Commands>) {
    let mut random = Random::new(holding.seed, &[holding.number, holding.generation, task as u64]);
    let mut number = 0;
    while !commands.drain.load(Ordering::Acquire) {
        number += 1;
        let work = Work::draw(format!("{}-{task}-{number}", holding.name), task, runner.has_ttl, &mut random);
        calls::run(&runner, work).await;
        tokio::time::sleep(Duration::from_millis(random.between(5, 60))).await;
    }
}

/// Waits for the [`HOLD_MANY`] command, then takes thousands of locks and never releases them.
async fn hold_many(runner: Arc<Runner>, commands: Arc<Commands>) {
    /// Together, this many paths of 400 characters exceed the largest message that a ZooKeeper
    /// server reads. `store::ensemble` lowers that limit for this purpose.
    const MANY: usize = 3_000;
    const WAIT: Duration = Duration::from_secs(3);

    commands.many.notified().await;
    let long = "x".repeat(400);
    let mut asked = tokio::task::JoinSet::new();
    for number in 0..MANY {
        asked.spawn(runner.locks.mutex(&*format!("/many-{long}{number}")).timeout(None).wait(WAIT).acquire());
    }
    let held: Vec<_> = asked.join_all().await.into_iter().flatten().collect();
    let _ = answer(&format!("{HELD} {}", held.len()));
    std::future::pending::<()>().await;
}

#[derive(Debug, Default)]
struct Commands {
    many: Notify,
    drain: AtomicBool,
    ended: AtomicBool,
    changed: Notify,
}

impl Commands {
    async fn ended(&self) {
        loop {
            let changed = self.changed.notified();
            if self.ended.load(Ordering::Acquire) {
                return;
            }
            changed.await;
        }
    }
}

fn listen(commands: Arc<Commands>) {
    let tasks = Handle::current();
    // Reading standard input blocks, so it needs its own thread. The thread ends with the process.
    std::thread::spawn(move || {
        let mut blockade = None;
        for line in std::io::stdin().lines().map_while(Result::ok) {
            match line.as_str() {
                HOLD_MANY => commands.many.notify_one(),
                DRAIN => commands.drain.store(true, Ordering::Release),
                BLOCK => {
                    let made = Blockade::of(&tasks);
                    let _ = answer(&format!("{BLOCKED} {}", made.blocked()));
                    blockade = Some(made);
                }
                UNBLOCK => {
                    blockade = None;
                    let _ = answer(UNBLOCK);
                }
                _ => {}
            }
        }
        drop(blockade);
        commands.drain.store(true, Ordering::Release);
        commands.ended.store(true, Ordering::Release);
        commands.changed.notify_waiters();
    });
}

fn answer(line: &str) -> std::io::Result<()> {
    println!("{line}");
    std::io::stdout().flush()
}

/// Blocks all worker threads of a runtime until it is dropped.
struct Blockade(Arc<Gate>);

#[derive(Default)]
struct Gate {
    state: Mutex<GateState>,
    changed: Condvar,
}

#[derive(Default)]
struct GateState {
    blocked: usize,
    open: bool,
}

impl Blockade {
    /// Spawns blocking tasks until all worker threads are blocked. Gives up after 20 seconds.
    fn of(tasks: &Handle) -> Self {
        /// How long to wait before spawning more tasks. One worker may have queued two of the tasks
        /// locally, which leaves another worker unblocked.
        const AGAIN: Duration = Duration::from_millis(200);
        const ROUNDS: usize = 100;

        let gate = Arc::new(Gate::default());
        let workers = tasks.metrics().num_workers();
        for _ in 0..ROUNDS {
            let missing = workers.saturating_sub(gate.state().blocked);
            for _ in 0..missing {
                let gate = gate.clone();
                tasks.spawn(async move { gate.block() });
            }
            let waited =
                gate.changed.wait_timeout_while(gate.state(), AGAIN, |state| state.blocked < workers);
            if waited.is_ok_and(|(state, _)| state.blocked >= workers) {
                break;
            }
        }
        Self(gate)
    }

    fn blocked(&self) -> usize {
        self.0.state().blocked
    }
}

impl Drop for Blockade {
    fn drop(&mut self) {
        self.0.state().open = true;
        self.0.changed.notify_all();
    }
}

impl Gate {
    fn block(&self) {
        let mut state = self.state();
        state.blocked += 1;
        self.changed.notify_all();
        drop(self.changed.wait_while(state, |state| !state.open));
    }

    fn state(&self) -> MutexGuard<'_, GateState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
