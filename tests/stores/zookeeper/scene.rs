use std::time::Duration;

use tokio::task::JoinHandle;
use zklock::{Error, Guard, Lock, Locks};
use zklock_fixtures::{Outcome, SOON, patient, queued, soon, until};
use zklock_testkit::{Chroot, Proxy, ZooKeeper};

pub(crate) const PATH: &str = "/job";

/// A TTL that never expires during a test.
pub(crate) const LONG: Duration = Duration::from_hours(1);

/// A TTL that tests let expire. It is long enough for a holder to survive a stall of 4 s.
pub(crate) const SHORT: Duration = Duration::from_secs(12);

/// The `wait` of a call that may stay in the queue for most of a test.
pub(crate) const WAIT: Duration = Duration::from_mins(2);

pub(crate) const KINDS: [&str; 4] = ["read", "write", "permit", "ttl"];

pub(crate) fn lock(locks: &Locks, kind: &str) -> Lock {
    match kind {
        "mutex" => locks.mutex(PATH),
        "read" => locks.read(PATH),
        "write" => locks.write(PATH),
        "permit" => locks.semaphore(PATH, 2),
        "ttl" => locks.mutex(PATH).ttl(LONG),
        "short ttl" => locks.mutex(PATH).ttl(SHORT),
        _ => panic!("{kind:?} is no kind"),
    }
}

pub(crate) async fn take(locks: &Locks, kind: &str) -> Result<Guard, Error> {
    lock(locks, kind).wait(WAIT).acquire().await
}

/// Returns whether `try_acquire` finds the lock taken. Tries again if the server was too slow to
/// reply.
pub(crate) async fn is_busy(locks: &Locks, kind: &str) -> Outcome<bool> {
    let tries = async {
        loop {
            match lock(locks, kind).try_acquire().await {
                Err(Error::Unavailable { .. }) => {}
                tried => return tried,
            }
        }
    };
    let is_busy = soon("an answer", tries).await?.is_none();
    until("the try to be deleted", async || locks.snapshot().deletes.pending == 0).await?;
    Ok(is_busy)
}

/// A test setup with two services. `near` connects to ZooKeeper directly, and `far` connects
/// through a proxy that injects faults.
pub(crate) struct Scene {
    pub(crate) server: &'static ZooKeeper,
    pub(crate) chroot: Chroot,
    pub(crate) proxy: Proxy,
    pub(crate) near: Locks,
    pub(crate) far: Locks,
}

impl Scene {
    pub(crate) async fn new() -> Outcome<Self> {
        let server = ZooKeeper::shared().await?;
        let chroot = server.chroot("recipes").await?;
        // Create the lock's directory now, so that the first multi request of an acquire is the one
        // that creates its nodes.
        server.create_node(&format!("{}{PATH}", chroot.path()), b"").await?;
        let proxy = Proxy::start(server.connect_string()).await?;
        let connect = |url: String, name| {
            patient(&url).identity(name).session_timeout(2 * SOON).connect_timeout(SOON).connect()
        };
        let near = connect(chroot.url(), "near").await?;
        let far = connect(proxy.url(&chroot.url()), "far").await?;
        Ok(Self { server, chroot, proxy, near, far })
    }

    /// Spawns an acquire, and returns once it has joined the queue as entry number `length`.
    pub(crate) async fn queue(
        &self,
        locks: &Locks,
        kind: &str,
        length: usize,
    ) -> Outcome<JoinHandle<Result<Guard, Error>>> {
        queued(&self.near, PATH, length - 1).await?;
        let waiter = tokio::spawn(lock(locks, kind).wait(WAIT).acquire());
        queued(&self.near, PATH, length).await?;
        Ok(waiter)
    }

    /// Returns the absolute paths of the lock's child nodes, including the chroot.
    pub(crate) async fn nodes(&self) -> Outcome<Vec<String>> {
        let directory = format!("{}{PATH}", self.chroot.path());
        Ok(self.server.children(&directory).await?.iter().map(|name| format!("{directory}/{name}")).collect())
    }

    pub(crate) async fn has_nodes(&self, count: usize) -> Outcome {
        until(&format!("{count} nodes"), async || self.nodes().await.is_ok_and(|nodes| nodes.len() == count))
            .await
    }

    /// Returns the ZooKeeper session id of `far`.
    pub(crate) async fn far_session(&self) -> Outcome<i64> {
        let guard = self.far.mutex("/session").fair(false).wait(SOON).acquire().await?;
        let node = self.server.node(&format!("{}/session", self.chroot.path())).await?;
        guard.release().await?;
        Ok(node.ok_or("a held lock has a node")?.ephemeral_owner)
    }

    /// Returns the id of the session that owns the first entry in the queue.
    pub(crate) async fn first_session(&self) -> Outcome<i64> {
        let queue = self.near.inspect(PATH).await?;
        let node = self.server.node(&format!("{}{PATH}/{}", self.chroot.path(), queue[0].name)).await?;
        Ok(node.ok_or("a contender has a node")?.ephemeral_owner)
    }
}
