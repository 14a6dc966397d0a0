use std::{
    fmt,
    future::{Future, IntoFuture},
    pin::Pin,
    process,
    sync::Arc,
    time::Duration,
};

#[cfg(any(feature = "sqlx", feature = "redis"))]
use crate::store::queue::{Connect, Settings};
#[cfg(feature = "redis")]
use crate::store::redis;
#[cfg(feature = "sqlx")]
use crate::store::sql::{self, LockDatabase};
#[cfg(feature = "zookeeper")]
use crate::{
    background::clock::Tick,
    store::zookeeper::{Acl, Address, Config, Known, Limit, Sessions},
};
use crate::{
    background::{clock::TestClock, thread::Background},
    error::Error,
    handle::locks::{Defaults, Locks},
    store::{Store, memory::Memory},
};

/// How to connect: made by [`Locks::builder`] or [`Locks::database`], done by [`connect`](Self::connect) or by awaiting it.
#[must_use = "nothing happens until it is awaited"]
pub struct LocksBuilder {
    url: String,
    /// Instead of the address.
    #[cfg(feature = "sqlx")]
    database: Option<Connect>,
    identity: String,
    defaults: Defaults,
    grace: Duration,
    clock: Option<TestClock>,
    #[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
    server: Server,
    #[cfg(any(feature = "sqlx", feature = "redis"))]
    migrate: bool,
    #[cfg(feature = "sqlx")]
    databases: crate::transaction::Databases,
}

impl Locks {
    /// Locks of this process alone, for tests, a laptop or a single instance: the same semantics with no server.
    ///
    /// Every call makes a world of its own.
    ///
    /// # Panics
    ///
    /// If the system cannot start a thread.
    pub fn memory() -> Self {
        #[expect(clippy::expect_used, reason = "as std::thread::spawn does, and documented")]
        Self::builder("memory:").memory().expect("the system can start a thread")
    }

    /// Connects with the defaults of [`builder`](Self::builder).
    pub async fn connect(url: &str) -> Result<Self, Error> {
        Self::builder(url).connect().await
    }

    /// How to connect to `url`: `postgres://user@host/database` with the feature `postgres`,
    /// `mysql://user@host/database` with the feature `mysql`, `sqlite:file.db` with the feature `sqlite`,
    /// `redis://user:password@host:port/database` or `rediss://..` with the feature `redis`,
    /// `zk://host:port,host:port/chroot` (port 2181 where none is given) with the feature `zookeeper`, or `memory:`. The
    /// chroot stands once, after all servers, and is taken as it is written: no options, no percent escapes.
    pub fn builder(url: &str) -> LocksBuilder {
        LocksBuilder::new(url)
    }

    /// Locks in the database that the service has: await it, after setting what is to be other than the default. Transactions
    /// use the pool too, as after [`pool`](LocksBuilder::pool).
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # async fn connect(pool: sqlx::PgPool) -> Result<(), zklock::Error> {
    /// let locks = zklock::Locks::database(pool).await?;
    /// locks.install();
    /// # Ok(()) }
    /// ```
    ///
    /// Locks take no connection of the pool. They have one of their own, made with its options: heartbeats, and those who wait,
    /// never wait for the service. `DB` is `sqlx::Postgres`, `sqlx::MySql` or `sqlx::Sqlite`, each with the feature of its name. The
    /// locks of a SQLite database are in a file beside it, which the processes of one machine share.
    #[cfg(feature = "sqlx")]
    pub fn database<DB: LockDatabase>(pool: sqlx::Pool<DB>) -> LocksBuilder {
        LocksBuilder::of_database(pool)
    }
}

impl LocksBuilder {
    fn new(url: &str) -> Self {
        Self {
            url: url.to_owned(),
            #[cfg(feature = "sqlx")]
            database: None,
            identity: default_identity(),
            defaults: Defaults { timeout: Some(Duration::from_secs(5)), wait: Some(Duration::from_secs(30)) },
            grace: Duration::from_secs(1),
            clock: None,
            #[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
            server: Server::default(),
            #[cfg(any(feature = "sqlx", feature = "redis"))]
            migrate: true,
            #[cfg(feature = "sqlx")]
            databases: crate::transaction::Databases::default(),
        }
    }

    #[cfg(feature = "sqlx")]
    fn of_database<DB: LockDatabase>(pool: sqlx::Pool<DB>) -> Self {
        let builder = Self { database: Some(DB::connect(pool.clone())), ..Self::new("") };
        builder.pool(pool)
    }

    /// How long a lock may be held where the annotation gives no `timeout`; `None` for no limit. Default: 5 s.
    pub fn default_timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.defaults.timeout = timeout.into();
        self
    }

    /// How long it may take to get a lock where the annotation gives no `wait`; `None` for no limit. Default: 30 s.
    pub fn default_wait(mut self, wait: impl Into<Option<Duration>>) -> Self {
        self.defaults.wait = wait.into();
        self
    }

    /// How long a body that was stopped has to yield and to be rolled back, before its transaction is ended from
    /// outside and the lock released all the same. Default: 1 s.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// For tests: measures `timeout`, `wait`, `grace` and the pauses of a leader on `clock`. The locks then have no thread of their
    /// own, and live no longer than the clock's runtime. With an address other than `memory:`, [`connect`](Self::connect) gives
    /// [`Error::Config`].
    pub fn test_clock(mut self, clock: &TestClock) -> Self {
        self.clock = Some(clock.clone());
        self
    }

    /// Who we are, shown to operators and to those who wait for us. Default: `host:pid`.
    pub fn identity(mut self, identity: impl Into<String>) -> Self {
        self.identity = identity.into();
        self
    }

    /// The pool that a bare `transactional` takes its connections from; one for each type of database: `DB` is
    /// `sqlx::Postgres`, `sqlx::MySql` or `sqlx::Sqlite`, each with the feature of its name.
    #[cfg(feature = "sqlx")]
    pub fn pool<DB: crate::transaction::Database>(mut self, pool: sqlx::Pool<DB>) -> Self {
        self.databases.add(pool);
        self
    }

    /// For tests: transactional calls on the database of `transaction` run in it, and are rolled back with it. Its pool becomes
    /// the [`pool`](Self::pool). With an address other than `memory:`, [`connect`](Self::connect) gives [`Error::Config`].
    #[cfg(feature = "sqlx")]
    pub fn test_transaction<DB: crate::transaction::Database>(
        mut self,
        transaction: &crate::transaction::TestTransaction<DB>,
    ) -> Self {
        self.databases.add_lent(transaction.lend());
        self
    }

    /// Whether the tables of zklock are created where they are missing. Else the first transaction without `zklock_fence`, and
    /// [`connect`](Self::connect) to a database without the tables of the locks, are refused with the SQL to run. Default:
    /// true. Needs the feature `postgres`, `mysql` or `sqlite`.
    #[cfg(feature = "sqlx")]
    pub fn migrate(mut self, migrate: bool) -> Self {
        self.databases.migrate(migrate);
        self.migrate = migrate;
        self
    }

    /// How long the server waits without a heartbeat from a process before it releases that process's locks; it may
    /// choose another value within its own limits, and deadlines use that one. Default: 10 s. With less than 1 s,
    /// [`connect`](Self::connect) gives [`Error::Config`].
    ///
    /// A held lock survives an outage of half of it: it counts as held until about three quarters have passed since the last
    /// heartbeat that was answered, and there is one every twelfth. After a pause of the process it counts for less long, until
    /// some heartbeats have been answered again.
    #[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        self.server.session_timeout = timeout;
        self
    }

    /// How long [`connect`](Self::connect) may take. Default: 10 s. Half of it at most is spent on servers that are silent while
    /// others answer. A database that refuses the connection is not tried again: that error comes at once.
    #[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.server.connect_timeout = timeout;
        self
    }

    /// How long a call waits for a lock server during an outage, before it gets [`Error::Unavailable`]; `None` for as long as its
    /// `wait` allows, which is the default.
    ///
    /// It is an outage once no server has answered for longer than a session lives: shorter ones are waited out by every call.
    /// Web services set a second or two, so that they do not fill up with requests that wait in vain. Calls are served again as
    /// soon as a server answers.
    #[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
    pub fn outage_wait(mut self, wait: impl Into<Option<Duration>>) -> Self {
        self.server.outage_wait = wait.into();
        self
    }

    /// Credentials, such as `("digest", "user:password")`. May be called more than once.
    ///
    /// They travel in clear: there is no TLS to ZooKeeper, and no SASL.
    #[cfg(feature = "zookeeper")]
    pub fn auth(mut self, scheme: impl Into<String>, credentials: impl Into<Vec<u8>>) -> Self {
        self.server.auth.push((scheme.into(), credentials.into()));
        self
    }

    /// Who may use the nodes that we make. Default: everybody.
    #[cfg(feature = "zookeeper")]
    pub fn acl(mut self, acl: Acl) -> Self {
        self.server.acl = acl;
        self
    }

    /// Connects.
    ///
    /// Errors: [`Error::Config`] for an address that cannot work, [`Error::Unavailable`] when no server answered,
    /// [`Error::Refused`]. Cancel-safe: a dropped call leaves nothing behind.
    #[cfg_attr(
        not(feature = "sqlx"),
        expect(unused_mut, reason = "only the database of a pool is taken out")
    )]
    pub async fn connect(mut self) -> Result<Locks, Error> {
        if self.url == "memory:" {
            return self.memory();
        }
        if self.clock.is_some() {
            return Err(only_in_memory("test_clock"));
        }
        #[cfg(feature = "sqlx")]
        if self.databases.has_lent() {
            return Err(only_in_memory("test_transaction"));
        }
        #[cfg(feature = "zookeeper")]
        if self.url.starts_with("zk://") {
            return self.zookeeper().await;
        }
        #[cfg(feature = "redis")]
        if redis::is_address(&self.url) {
            return self.redis().await;
        }
        #[cfg(feature = "sqlx")]
        if let Some(database) = self.database.take() {
            return self.queued(database).await;
        }
        #[cfg(feature = "sqlx")]
        if let Some(database) = sql::at_address(&self.url) {
            return self.queued(database?).await;
        }
        #[cfg(feature = "zookeeper")]
        let right = Address::meant_by(&self.url).map(|right| format!("{right:?}"));
        #[cfg(not(feature = "zookeeper"))]
        let right: Option<String> = None;
        Err(Error::Config {
            reason: format!(
                "{:?} is not an address of locks; write {}",
                without_secrets(&self.url),
                right.unwrap_or_else(addresses)
            ),
        })
    }

    fn memory(self) -> Result<Locks, Error> {
        let background = match &self.clock {
            Some(clock) => Arc::new(Background::of_test(clock)),
            None => start_engine()?,
        };
        let memory = Memory::new(self.identity.as_str().into(), background.timers().clone());
        Ok(self.assemble(Arc::new(memory), background))
    }

    #[cfg(feature = "zookeeper")]
    async fn zookeeper(mut self) -> Result<Locks, Error> {
        let server = std::mem::take(&mut self.server);
        let session_timeout = bounded(server.session_timeout)?;
        let config = Config {
            address: Address::parse(&self.url).map_err(|reason| Error::Config {
                reason: format!("{:?} is not a ZooKeeper address: {reason}", without_secrets(&self.url)),
            })?,
            session_timeout,
            identity: self.identity.as_str().into(),
            auth: server.auth,
            acl: server.acl,
            share: Limit::default(),
            outage_wait: server.outage_wait,
            known: Known::default(),
        };
        let background = start_engine()?;
        let within = Tick::now() + server.connect_timeout;
        let connected = Sessions::connect(background.clone(), config, within).await;
        match connected {
            Ok(zookeeper) => Ok(self.assemble(Arc::new(zookeeper), background)),
            Err(error) => {
                background.stop_after(async {});
                Err(error)
            }
        }
    }

    #[cfg(any(feature = "sqlx", feature = "redis"))]
    async fn queued(self, store: Connect) -> Result<Locks, Error> {
        let Server { session_timeout, connect_timeout, outage_wait, .. } = self.server;
        let session_timeout = bounded(session_timeout)?;
        let identity = self.identity.as_str().into();
        let settings = Settings {
            outage_wait,
            lease: session_timeout,
            connect_timeout,
            identity,
            migrate: self.migrate,
        };
        let background = start_engine()?;
        match store.run(background.clone(), settings).await {
            Ok(locks) => Ok(self.assemble(locks, background)),
            Err(error) => {
                background.stop_after(async {});
                Err(error)
            }
        }
    }

    #[cfg(feature = "redis")]
    async fn redis(self) -> Result<Locks, Error> {
        let Server { session_timeout, connect_timeout, .. } = self.server;
        let store = redis::at_address(&self.url, bounded(session_timeout)?, connect_timeout).map_err(|reason| {
            let url = without_secrets(&self.url);
            Error::Config {
                reason: format!("{url:?} is not a Redis address, such as \"redis://user:password@host:6379/0\": {reason}"),
            }
        })?;
        self.queued(store).await
    }

    fn assemble(self, store: Arc<dyn Store>, background: Arc<Background>) -> Locks {
        Locks::assemble(
            store,
            background,
            self.defaults,
            self.grace,
            #[cfg(feature = "sqlx")]
            self.databases,
        )
    }
}

fn only_in_memory(option: &str) -> Error {
    Error::Config { reason: format!("`{option}` needs locks in memory; write `Locks::builder(\"memory:\")`") }
}

/// The addresses that there are, and how to have more.
fn addresses() -> String {
    let all = [
        ("\"zk://host:port,host:port/chroot\"", "zookeeper", cfg!(feature = "zookeeper")),
        ("\"postgres://user@host/database\"", "postgres", cfg!(feature = "postgres")),
        ("\"mysql://user@host/database\"", "mysql", cfg!(feature = "mysql")),
        ("\"sqlite:file.db\"", "sqlite", cfg!(feature = "sqlite")),
        ("\"redis://host:port\"", "redis", cfg!(feature = "redis")),
    ];
    let mut text = String::from("\"memory:\"");
    for (address, ..) in all.iter().filter(|(.., is_there)| *is_there) {
        text = format!("{address} or {text}");
    }
    for (address, feature, _) in all.iter().filter(|(.., is_there)| !is_there) {
        text = format!("{text}, or turn on the feature `{feature}` for {address}");
    }
    text
}

/// Servers of ZooKeeper with the usual tick do not give less anyway.
#[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
const SHORTEST_SESSION: Duration = Duration::from_secs(1);

/// ZooKeeper's protocol has 31 bits for its milliseconds. Its servers give much less: 40 s with the usual settings.
#[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
const LONGEST_SESSION: Duration = Duration::from_millis(i32::MAX.unsigned_abs() as u64);

/// A session timeout that can be asked for.
#[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
fn bounded(timeout: Duration) -> Result<Duration, Error> {
    if timeout >= SHORTEST_SESSION {
        return Ok(timeout.min(LONGEST_SESSION));
    }
    Err(Error::Config {
        reason: format!(
            "a session timeout of {timeout:?} is shorter than {SHORTEST_SESSION:?}: a pause of the process would cost its \
             locks"
        ),
    })
}

/// What only a server needs to know.
#[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
struct Server {
    session_timeout: Duration,
    connect_timeout: Duration,
    outage_wait: Option<Duration>,
    #[cfg(feature = "zookeeper")]
    auth: Vec<(String, Vec<u8>)>,
    #[cfg(feature = "zookeeper")]
    acl: Acl,
}

#[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
impl Default for Server {
    fn default() -> Self {
        Self {
            session_timeout: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(10),
            outage_wait: None,
            #[cfg(feature = "zookeeper")]
            auth: Vec::new(),
            #[cfg(feature = "zookeeper")]
            acl: Acl::default(),
        }
    }
}

/// As [`connect`](LocksBuilder::connect).
impl IntoFuture for LocksBuilder {
    type Output = Result<Locks, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.connect())
    }
}

/// An address as it may stand in a log: passwords are put before an `@`, or among options.
fn without_secrets(url: &str) -> String {
    let (scheme, rest) =
        url.split_once("://").map_or(("", url), |(scheme, _)| url.split_at(scheme.len() + 3));
    let (hidden, rest) = rest.rsplit_once('@').map_or(("", rest), |(_, rest)| ("..@", rest));
    let (rest, options) = rest.split_once('?').map_or((rest, ""), |(rest, _)| (rest, "?.."));
    format!("{scheme}{hidden}{rest}{options}")
}

fn start_engine() -> Result<Arc<Background>, Error> {
    let background = Background::start()
        .map_err(|error| Error::Config { reason: format!("cannot start a thread: {error}") })?;
    Ok(Arc::new(background))
}

fn default_identity() -> String {
    #[cfg(any(target_os = "linux", target_vendor = "apple"))]
    let host = Some(rustix::system::uname().nodename().to_string_lossy().into_owned());
    #[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
    let host = std::env::var("HOSTNAME").or_else(|_| std::env::var("COMPUTERNAME")).ok();
    format!("{}:{}", host.as_deref().unwrap_or("unknown"), process::id())
}

impl fmt::Debug for LocksBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocksBuilder")
            .field("url", &without_secrets(&self.url))
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn refusal(url: &str) -> String {
        match Locks::connect(url).await {
            Err(Error::Config { reason }) => reason,
            other => panic!("{url}: {other:?}"),
        }
    }

    #[cfg(feature = "zookeeper")]
    #[tokio::test]
    async fn g01_a_mistyped_address_is_refused_before_anything_is_locked() {
        for url in [
            "zk://a.invalid/shop,b.invalid/shop",
            "zk://a.invalid/shop?session_timeout=10s",
            "zk://a.invalid/shop ",
        ] {
            let reason = refusal(url).await;
            assert!(
                reason.contains("is not a ZooKeeper address") && reason.contains("must be stopped"),
                "{reason}"
            );
        }
        let reason = refusal("zookeeper://a.invalid/shop").await;
        assert!(reason.ends_with("write \"zk://a.invalid/shop\""), "{reason}");
        assert!(refusal("shop").await.contains("\"memory:\""));
    }

    #[tokio::test]
    async fn no_message_tells_a_password() {
        for url in [
            "zk://me:secret@a.invalid/shop",
            "zk://me:sec/secret@a.invalid",
            "zookeeper://me:secret@a.invalid",
            "me:secret@a.invalid/shop",
            "zk://a.invalid/shop?password=secret",
        ] {
            let told = format!("{} {:?}", refusal(url).await, Locks::builder(url));
            assert!(!told.contains("secret"), "{told}");
        }
    }

    /// Whatever a user means by it: no limit, mostly.
    #[tokio::test]
    async fn every_duration_is_taken_or_refused() {
        #[cfg(feature = "zookeeper")]
        let server =
            zklock_testkit::ZooKeeper::shared().await.unwrap().chroot("durations").await.unwrap().url();
        #[cfg(not(feature = "zookeeper"))]
        let server = "memory:".to_owned();
        for url in ["memory:", &server] {
            for long in [
                Duration::MAX,
                Duration::MAX / 2,
                Duration::from_nanos(u64::MAX),
                Duration::from_hours(24 * 365),
            ] {
                let builder = Locks::builder(url).default_timeout(long).default_wait(long).grace(long);
                #[cfg(feature = "zookeeper")]
                let builder = builder.session_timeout(long).connect_timeout(long).outage_wait(long);
                let locks = builder.connect().await.unwrap();
                for fair in [true, false] {
                    let path = if fair { "/fair" } else { "/unfair" };
                    let guard = locks.mutex(path).fair(fair).acquire().await.unwrap();
                    let next = tokio::spawn(locks.mutex(path).fair(fair).timeout(long).wait(long).acquire());
                    guard.extend(long).unwrap();
                    assert!(!locks.inspect(path).await.unwrap().is_empty());
                    assert_eq!(locks.snapshot().held.len(), 1);
                    guard.run(async {}).await.unwrap();
                    guard.release().await.unwrap();
                    next.await.unwrap().unwrap().release().await.unwrap();
                }
                // The threads that time is measured on still run.
                let brief = locks.mutex("/brief").timeout(Duration::from_nanos(1)).acquire().await.unwrap();
                assert_eq!(brief.lost().await, crate::error::LostReason::Overrun);
                drop(brief);
                locks.close().await;
            }
        }
    }
}
