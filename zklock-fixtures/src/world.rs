use std::time::Duration;

use zklock::{Lock, Locks, LocksBuilder};
use zklock_testkit::{Chroot, ZooKeeper};

use crate::{Outcome, SOON, size};

/// The grace period of every `Locks` in these tests. It is short, because many tests wait for it to
/// pass.
pub const GRACE: Duration = Duration::from_millis(200);

/// The session timeout of every `Locks` in these tests. It gives a request five seconds, which is the
/// most that zklock allows, and still lets a dead session expire within [`SOON`].
const SESSION_TIMEOUT: Duration = Duration::from_secs(20);

/// An isolated lock store for one test.
#[derive(Debug)]
pub struct World {
    storage: Storage,
    grace: Duration,
}

#[derive(Debug)]
enum Storage {
    /// All handles are clones of this `Locks`.
    Memory(Locks),
    ZooKeeper(Chroot),
    /// The URL of a database that no other test uses.
    Database(String),
    /// A folder for the database file and its lock file.
    Sqlite(zklock_testkit::Folder),
}

/// The capabilities in which stores differ.
struct Supports {
    processes: bool,
    mixed_fairness: bool,
    ttl: bool,
}

impl World {
    fn new(storage: Storage) -> Self {
        Self { storage, grace: GRACE }
    }

    /// Keeps the locks in memory.
    pub async fn memory() -> Outcome<Self> {
        Ok(Self::new(Storage::Memory(settings("memory:", GRACE).connect().await?)))
    }

    /// Uses a new chroot on the shared ZooKeeper server.
    pub async fn zookeeper() -> Outcome<Self> {
        Ok(Self::new(Storage::ZooKeeper(ZooKeeper::shared().await?.chroot("conformance").await?)))
    }

    /// Uses a new database on the shared PostgreSQL server.
    pub async fn postgres() -> Outcome<Self> {
        let server = zklock_testkit::Postgres::shared().await?;
        Ok(Self::new(Storage::Database(server.create_database("conformance").await?)))
    }

    /// Uses a single server, unless `ZKLOCK_TEST_REDIS` is `sentinel` or `cluster`.
    pub async fn redis() -> Outcome<Self> {
        use zklock_testkit::{Redis, RedisCluster, RedisSentinel};

        let url = match std::env::var("ZKLOCK_TEST_REDIS").unwrap_or_default().as_str() {
            "" => {
                let server = Redis::shared().await?;
                let url = server.new_database();
                server.backdate(&url)?;
                url
            }
            "sentinel" => RedisSentinel::shared().await?.new_store()?,
            "cluster" => RedisCluster::shared().await?.new_store()?,
            other => {
                return Err(format!("ZKLOCK_TEST_REDIS is {other:?}; use `sentinel` or `cluster`").into());
            }
        };
        Ok(Self::new(Storage::Database(url)))
    }

    /// Uses a new database on the shared MariaDB server.
    pub async fn mariadb() -> Outcome<Self> {
        let server = zklock_testkit::MariaDb::shared().await?;
        Ok(Self::new(Storage::Database(server.create_database("conformance").await?)))
    }

    /// Uses the database or the Redis server at `url`.
    pub fn at(url: String) -> Self {
        Self::new(Storage::Database(url))
    }

    /// Uses a new SQLite file.
    #[expect(clippy::unused_async, reason = "the constructors of all stores have the same signature")]
    pub async fn sqlite() -> Outcome<Self> {
        Ok(Self::new(Storage::Sqlite(zklock_testkit::Folder::create("conformance")?)))
    }

    /// Gives all later handles a grace period that does not expire during a test. Use it where a
    /// body must stop by itself before its lock is released by force.
    pub async fn with_long_grace(mut self) -> Outcome<Self> {
        self.grace = 2 * SOON;
        if let Storage::Memory(locks) = &mut self.storage {
            *locks = settings("memory:", self.grace).connect().await?;
        }
        Ok(self)
    }

    fn settings(&self, url: &str) -> LocksBuilder {
        settings(url, self.grace)
    }

    /// Connects a new handle, as another process would. On every store except memory, it has its
    /// own session.
    pub async fn locks(&self) -> Outcome<Locks> {
        match &self.storage {
            Storage::Memory(locks) => Ok(locks.clone()),
            Storage::ZooKeeper(chroot) => Ok(self.settings(&chroot.url()).connect().await?),
            Storage::Database(url) => Ok(self.settings(url).connect().await?),
            Storage::Sqlite(folder) => Ok(self.settings(&in_folder(folder)).connect().await?),
        }
    }

    /// Like [`Self::locks`], but with the given session timeout. The memory store ignores it.
    pub async fn locks_with(&self, session_timeout: Duration) -> Outcome<Locks> {
        match &self.storage {
            Storage::Memory(locks) => Ok(locks.clone()),
            Storage::ZooKeeper(chroot) => {
                Ok(self.settings(&chroot.url()).session_timeout(session_timeout).connect().await?)
            }
            Storage::Database(url) => {
                Ok(self.settings(url).session_timeout(session_timeout).connect().await?)
            }
            Storage::Sqlite(folder) => {
                Ok(self.settings(&in_folder(folder)).session_timeout(session_timeout).connect().await?)
            }
        }
    }

    /// Calls [`Self::locks`] `count` times.
    pub async fn handles(&self, count: usize) -> Outcome<Vec<Locks>> {
        let mut handles = Vec::new();
        for _ in 0..count {
            handles.push(self.locks().await?);
        }
        Ok(handles)
    }

    fn supports(&self) -> Supports {
        match self.storage {
            Storage::Memory(_) => Supports { processes: false, mixed_fairness: false, ttl: false },
            Storage::ZooKeeper(_) => Supports { processes: true, mixed_fairness: false, ttl: true },
            Storage::Database(_) | Storage::Sqlite(_) => {
                Supports { processes: true, mixed_fairness: true, ttl: false }
            }
        }
    }

    /// Whether handles are independent of each other, as those of two processes are.
    pub fn is_shared_by_processes(&self) -> bool {
        self.supports().processes
    }

    /// Returns how often a test repeats something. A server gets the number that [`size`] selects.
    /// The memory store is cheap, so it always gets `long`.
    pub fn rounds(&self, normal: usize, long: usize) -> usize {
        if self.is_shared_by_processes() { size(normal, long) } else { long }
    }

    /// Whether fair and unfair locks can be mixed, on the same path and on nested paths.
    pub fn mixes_kinds(&self) -> bool {
        self.supports().mixed_fairness
    }

    /// Whether a lock can outlive its process.
    pub fn has_ttl(&self) -> bool {
        self.supports().ttl
    }

    /// Returns one lock of each kind that the store supports, other than the plain mutex. Each path
    /// is named after its kind.
    pub fn kinds(&self, locks: &Locks) -> Vec<(&'static str, Lock)> {
        let mut kinds = vec![
            ("/read", locks.read("/read")),
            ("/write", locks.write("/write")),
            ("/permits", locks.semaphore("/permits", 2)),
        ];
        if self.has_ttl() {
            // This TTL never expires during a test.
            kinds.push(("/ttl", locks.mutex("/ttl").ttl(Duration::from_hours(1))));
        }
        kinds
    }

    /// Returns the chroot if the store is ZooKeeper.
    pub fn chroot(&self) -> Option<&Chroot> {
        match &self.storage {
            Storage::ZooKeeper(chroot) => Some(chroot),
            _ => None,
        }
    }
}

fn in_folder(folder: &zklock_testkit::Folder) -> String {
    format!("sqlite:{}", folder.path().join("data.db").display())
}

fn settings(url: &str, grace: Duration) -> LocksBuilder {
    let builder =
        Locks::builder(url).grace(grace).identity("a tester").default_timeout(2 * SOON).default_wait(None);
    // A slow machine can exceed the default connect timeout.
    builder.connect_timeout(SOON).session_timeout(SESSION_TIMEOUT)
}
