//! The child process that runs one Rust contestant.
//!
//! The process reads one command per line from standard input and replies with one line of JSON,
//! until its input ends. `cycles`, `holds`, `queue` and `kept` implement the commands on top of the
//! `Locker` trait in `locker`. `raw`, `bare`, `zklock`, `client_lock`, `redis`, `etcd` and
//! `postgres` each implement that trait for one contestant.

mod bare;
mod client_lock;
mod cycles;
mod etcd;
mod holds;
mod kept;
mod locker;
mod pool;
mod postgres;
mod queue;
mod raw;
mod redis;
mod zklock;
mod zookeeper;

use anyhow::{Context as _, bail};
use serde::Serialize;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, stdin, stdout};

use self::{kept::HeldLocks, locker::Locker, queue::Queue};
use crate::{
    contestant::Contestant,
    protocol::{Done, Failed, Order},
};

/// The first argument of a contestant's process. The contestant's name and the server address
/// follow.
pub(crate) const WORD: &str = "peer";

/// Runs `contestant` until standard input ends. For ZooKeeper, `address` includes the contestant's
/// chroot.
pub(crate) fn main(contestant: &str, address: &str) -> anyhow::Result<()> {
    // All Rust contestants use the same runtime, with two worker threads like a small service.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let contestant = Contestant::ALL.into_iter().find(|known| known.word() == contestant);
        match contestant.context("unknown contestant")? {
            Contestant::Raw => serve(raw::Raw::connect(address).await?).await,
            Contestant::Bare => serve(bare::Bare::connect(address).await?).await,
            Contestant::Zklock => serve(zklock::Zklock::connect(address, true).await?).await,
            Contestant::ZklockUnfair => serve(zklock::Zklock::connect(address, false).await?).await,
            Contestant::ClientLock => serve(client_lock::ClientLock::connect(address).await?).await,
            Contestant::Redis => serve(redis::Redis::new(address)).await,
            Contestant::Etcd => serve(etcd::Etcd::new(address)).await,
            Contestant::PostgresAdvisory => serve(postgres::PostgresAdvisory::connect(address).await?).await,
            other => bail!("{other} does not run as a Rust peer process"),
        }
    })
}

async fn serve<L: Locker>(locker: L) -> anyhow::Result<()> {
    send_reply(&Done {}).await?;
    let mut peer = Peer { queue: Queue::default(), held_locks: HeldLocks::default(), locker };
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let order = line.parse()?;
        if let Err(error) = peer.execute(order).await.with_context(|| line.clone()) {
            send_reply(&Failed { error: format!("{error:#}") }).await?;
        }
    }
    peer.locker.close().await;
    Ok(())
}

struct Peer<L: Locker> {
    locker: L,
    queue: Queue<L>,
    held_locks: HeldLocks<L>,
}

impl<L: Locker> Peer<L> {
    async fn execute(&mut self, order: Order) -> anyhow::Result<()> {
        match order {
            Order::Cycles { shape, tasks, millis } => {
                send_reply(&cycles::run(&self.locker, shape, tasks, millis).await?).await
            }
            Order::Holds { tasks, hold_micros, start, stride, end } => {
                send_reply(&holds::run(&self.locker, tasks, hold_micros, start, stride, end).await?).await
            }
            Order::Hold => send_reply(&self.queue.hold(&self.locker).await?).await,
            Order::Release => send_reply(&self.queue.release(&self.locker).await?).await,
            Order::Queue { tasks } => send_reply(&self.queue.start(&self.locker, tasks).await?).await,
            Order::Drained => send_reply(&self.queue.drained().await?).await,
            Order::Keep { locks } => send_reply(&self.held_locks.keep(&self.locker, locks).await?).await,
            Order::Unkeep => send_reply(&self.held_locks.release_all(&self.locker).await?).await,
        }
    }
}

async fn send_reply(answer: &impl Serialize) -> anyhow::Result<()> {
    let mut line = serde_json::to_vec(answer)?;
    line.push(b'\n');
    let mut out = stdout();
    out.write_all(&line).await?;
    Ok(out.flush().await?)
}
