//! Configures and connects a `Locks`.
//!
//! This file has the builder and its options. `address` corrects the spelling of the URL, `warnings`
//! reports likely mistakes, and `connect` chooses the lock store from the URL and starts it. The rest of
//! the runtime sees only the `Store` trait, so calls behave the same on every store (G15).

mod address;
#[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
mod admin;
mod connect;
#[cfg(test)]
mod tests;
mod warnings;

use std::{pin::Pin, process, sync::Arc, time::Duration};

pub(crate) use self::connect::default_connect_timeout;
#[cfg(feature = "sqlx")]
pub(crate) use self::connect::driver_address;
#[cfg(feature = "sqlx")]
use crate::api::lock_database::LockDatabase;
#[cfg(feature = "sqlx")]
use crate::store::queue::Connect;
#[cfg(feature = "zookeeper")]
use crate::store::zookeeper::Acl;
use crate::{
    background::clock::TestClock,
    error::Error,
    handle::locks::{Defaults, Locks, Parts},
    observe::Observer,
    store::last_cause::LastCause,
    typed::without_secrets,
};

/// The length of an identity in characters, which is limited by its column on MariaDB and MySQL.
const LONGEST_IDENTITY: usize = 255;

/// Configures and connects a [`Locks`].
///
/// Create a builder with [`Locks::builder`] or [`Locks::database`]. Then await it, or call
/// [`connect`](Self::connect).
///
/// # Examples
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// # use zklock_runtime as zklock;
/// use std::time::Duration;
/// use zklock::Locks;
///
/// # let url = "memory:";
/// let locks = Locks::builder(url)
///     .default_wait(Duration::from_secs(3))
///     .default_timeout(Duration::from_secs(10))
///     .await?;
/// locks.install();
/// # Ok::<_, zklock::Error>(()) }).unwrap();
/// ```
#[must_use = "nothing happens until it is awaited"]
pub struct LocksBuilder {
    url: String,
    /// Builds the store for the database given to `Locks::database`, from the value of `migrate`. If
    /// this is set, that database stores the locks and `url` is empty.
    #[cfg(feature = "sqlx")]
    database: Option<Box<dyn Fn(bool) -> Connect + Send + Sync>>,
    /// Whether `Locks::database` was given an SQLite pool.
    has_sqlite_pool: bool,
    /// The reason to refuse a pool that the builder has been given.
    pool_mistake: Option<&'static str>,
    identity: String,
    parts: Parts,
    clock: Option<TestClock>,
    server: ServerOptions,
    #[cfg(feature = "sqlx")]
    migrate: bool,
}

impl Locks {
    /// Creates locks that exist only in this process. They behave like locks in any other store but
    /// need no server, which suits tests, local development and services with a single instance.
    ///
    /// Each call creates an independent store. Clone the `Locks` to share it.
    ///
    /// # Panics
    ///
    /// Panics if the operating system cannot start a thread.
    pub fn memory() -> Self {
        #[expect(clippy::expect_used, reason = "as std::thread::spawn does, and documented")]
        Self::builder("memory:").open_memory().expect("the system can start a thread")
    }

    /// Connects to the lock store at `url` with the default options. [`builder`](Self::builder)
    /// lists the supported URLs, and [`LocksBuilder::connect`] lists the errors.
    ///
    /// # Examples
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// # use zklock_runtime as zklock;
    /// // A service passes the URL of a shared store, such as "zk://10.0.0.1:2181/shop".
    /// let locks = zklock::Locks::connect("memory:").await?;
    /// locks.mutex("/orders/42").acquire().await?.release().await?;
    /// locks.close().await;
    /// # Ok::<_, zklock::Error>(()) }).unwrap();
    /// ```
    pub async fn connect(url: &str) -> Result<Self, Error> {
        Self::builder(url).connect().await
    }

    /// Creates a builder that connects to the lock store at `url`.
    ///
    /// | URL | cargo feature |
    /// |---|---|
    /// | `postgres://user@host/database` | `postgres` |
    /// | `mysql://user@host/database` | `mysql` |
    /// | `sqlite:file.db` | `sqlite` |
    /// | `redis://user:password@host:port/database` or `rediss://..` | `redis` |
    /// | `redis+sentinel://host,host,host/master`, `redis+cluster://host,host` or `redis+unix:///path` | `redis` |
    /// | `zk://host:port,host:port/chroot` | `zookeeper` |
    /// | `memory:` | none |
    ///
    /// Except in a ZooKeeper URL, the case of the scheme and blanks around the URL are ignored. Other likely
    /// mistakes, such as a stray quote or a missing SQLite database, are logged as warnings.
    ///
    /// A PostgreSQL or MySQL URL may have the parameters that sqlx reads, and those below. Any other is refused.
    /// None of this applies to a pool, whose URL only sqlx reads.
    ///
    /// | parameter | effect |
    /// |---|---|
    /// | `sslmode=require` with `sslrootcert` or `PGSSLROOTCERT` | `sslmode=verify-ca` |
    /// | `ssl-ca` on MySQL, with `ssl-mode=required` or no mode | `ssl-mode=verify_ca` |
    /// | `sslrootcert=system`, `channel_binding=require`, `sslaccept=strict` | verifies the certificate and the host name |
    /// | `connect_timeout` | the default of [`connect_timeout`](LocksBuilder::connect_timeout), in seconds |
    /// | the hints of Prisma and Supabase for a pool, such as `pgbouncer` and `connection_limit` | none |
    ///
    /// sqlx trusts the system's authorities beside a named one.
    ///
    /// In a ZooKeeper URL, the port defaults to 2181. The chroot appears once, after the last
    /// server, and is used literally, without percent escapes. The only query options are those for
    /// secured servers: `tls_ca`, `tls_cert` and `tls_key` name PEM files and need the feature
    /// `zookeeper-tls`, and `sasl_user` and `sasl_password` need the feature `zookeeper-sasl`.
    /// `acl` is `chroot`, `creator` or `open`, and says who may use new nodes.
    ///
    /// # Examples
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// # use zklock_runtime as zklock;
    /// # let url = "memory:";
    /// // Operators see the identity next to each lock that this instance holds.
    /// let locks = zklock::Locks::builder(url).identity("shop-1").await?;
    /// # Ok::<_, zklock::Error>(()) }).unwrap();
    /// ```
    pub fn builder(url: &str) -> LocksBuilder {
        LocksBuilder {
            url: url.to_owned(),
            #[cfg(feature = "sqlx")]
            database: None,
            has_sqlite_pool: false,
            pool_mistake: None,
            identity: default_identity(),
            parts: Parts {
                defaults: Defaults {
                    timeout: Some(Duration::from_secs(5)),
                    wait: Some(Duration::from_secs(30)),
                },
                grace: Duration::from_secs(1),
                ..Parts::default()
            },
            clock: None,
            server: ServerOptions::new(url),
            #[cfg(feature = "sqlx")]
            migrate: true,
        }
    }

    /// Creates a builder that stores the locks in the service's own database. Set any options, and
    /// then await the builder. Transactional calls use `pool` too, as if it had been passed to
    /// [`LocksBuilder::pool`].
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # async fn connect(pool: sqlx::PgPool) -> Result<(), zklock::Error> {
    /// let locks = zklock::Locks::database(pool).await?;
    /// locks.install();
    /// # Ok(()) }
    /// ```
    ///
    /// The lock store opens its own connection with the pool's options instead of borrowing one
    /// from the pool. Heartbeats and waiting calls therefore keep working when the pool is
    /// exhausted.
    ///
    /// `DB` is `sqlx::Postgres`, `sqlx::MySql` or `sqlx::Sqlite`, each of which needs the cargo
    /// feature of the same name. For SQLite, the locks are stored in a separate file next to the
    /// database, which the processes of one machine share.
    #[cfg(feature = "sqlx")]
    pub fn database<DB: LockDatabase>(pool: sqlx::Pool<DB>) -> LocksBuilder {
        let builder = Self::builder("").pool(pool.clone());
        LocksBuilder {
            database: Some(Box::new(move |migrate| DB::connect(pool.clone(), migrate))),
            has_sqlite_pool: DB::URL_SCHEMES.contains(&"sqlite"),
            ..builder
        }
    }
}

impl LocksBuilder {
    /// Sets how long a lock may be held if the call specifies no `timeout`. `None` means no limit.
    /// The default is 5 seconds.
    ///
    /// A [`Guard`](crate::Guard) gets this limit only for each [`run`](crate::Guard::run), because zklock cannot
    /// stop other code.
    pub fn default_timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.parts.defaults.timeout = timeout.into();
        #[cfg(feature = "postgres")]
        self.parts.databases.note_chosen_timeout();
        self
    }

    /// Sets how long a call waits for a lock if it specifies no `wait`. `None` means no limit. The
    /// default is 30 seconds. The time for which a `transactional` call waits for a full pool counts too.
    pub fn default_wait(mut self, wait: impl Into<Option<Duration>>) -> Self {
        self.parts.defaults.wait = wait.into();
        self
    }

    /// Limits the number of calls that wait for a lock or hold one, so that a flooded service answers quickly. By
    /// default, there is no limit, and zklock refuses only the calls that could not get their turn within their `wait`.
    ///
    /// Each call takes one of `limit` permits. It is admitted if its path has fewer open calls than there are
    /// free permits, so one crowded path gets at most half of them, rounded up. One writer on each path needs
    /// only a free permit, so readers cannot keep it out. Other calls fail at once with
    /// [`Error::Overloaded`](crate::Error::Overloaded). Inner calls, `after_commit` work, leaders, jobs with
    /// `once_per` and resumed locks are neither counted nor refused.
    ///
    /// Four times the size of the pool suits short transactions. Add the number of slow calls and long-lived
    /// guards, because those keep their permits too. If your code begins the transactions, use the size of the
    /// pool, and also limit the requests in your server, because they queue for the pool before zklock sees them.
    /// With a limit of zero, connecting fails with [`Error::Config`](crate::Error::Config).
    ///
    /// - A list of paths takes one permit, and all attempts of `retry` share one. A repeat of a `once` call can be
    ///   refused like any other call.
    /// - Only the paths of the outermost call count. The callers that wait for a crowded inner path can therefore
    ///   take all permits, unless the outermost call lists that path too.
    /// - All pools of the `Locks` share the permits, so one database that is down can take them all.
    /// - A call in a spawned task needs a permit, even if a job or another body has spawned that task. Await such
    ///   calls in the body instead.
    /// - A task that holds a [`Guard`](crate::Guard), or has locked a path in its own transaction, can be refused
    ///   another path. Lock all paths as one list, or make the call inside [`Guard::run`](crate::Guard::run).
    /// - A task is normally not refused a path that its own transaction already holds. zklock remembers the last
    ///   1,000 such paths, and those that have waiters.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
    /// # use zklock_runtime as zklock;
    /// let locks = zklock::Locks::builder("memory:").max_calls(1).await?;
    /// let _guard = locks.mutex("/orders/1").acquire().await?;
    ///
    /// let error = locks.mutex("/orders/2").acquire().await.unwrap_err();
    /// assert_eq!(error.kind(), "overloaded");
    /// # Ok::<_, zklock::Error>(()) }).unwrap();
    /// ```
    pub fn max_calls(mut self, limit: impl Into<Option<usize>>) -> Self {
        self.parts.max_calls = limit.into();
        self
    }

    /// Sets how long a stopped body has to reach an await point and roll back. After this period,
    /// zklock aborts the body's transaction from outside and releases the lock anyway. The default
    /// is 1 second.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.parts.grace = grace;
        self
    }

    /// Sets how long the task of a [leader](Locks::lead) may go without being polled before zklock
    /// ends its term. The default is `None`, which means no limit. Values below 100 ms count as 100
    /// ms.
    ///
    /// Heartbeats run on zklock's own thread, so a leader whose runtime hangs, or whose work blocks
    /// its thread, keeps its lock. zklock logs an error after one session timeout in that state.
    /// With a limit, another instance takes over after at most 1.25 times the limit plus the
    /// [`grace`](Self::grace) period. The blocked work cannot be stopped before its next await
    /// point, so choose a limit that is longer than any step that is expected to block.
    ///
    /// The limit does not apply to work that is idle at an await point.
    pub fn leader_stall_limit(mut self, limit: impl Into<Option<Duration>>) -> Self {
        self.parts.leader_stall.limit = limit.into().map(|limit| limit.max(Duration::from_millis(100)));
        self
    }

    /// Sets the [`Observer`] that receives the events of the `Locks`. It replaces an observer that
    /// was set earlier.
    pub fn observer(mut self, observer: impl Observer) -> Self {
        self.parts.observer = Some(Arc::new(observer));
        self
    }

    /// Measures `timeout`, `wait`, `grace` and a leader's pauses on `clock` instead of in real
    /// time. This option is for tests.
    ///
    /// The locks then have no background thread, and work only for as long as the clock's runtime
    /// exists. If the URL is not `memory:`, [`connect`](Self::connect) returns [`Error::Config`].
    pub fn test_clock(mut self, clock: &TestClock) -> Self {
        self.clock = Some(clock.clone());
        self
    }

    /// Sets the name of this process, which is shown to operators and to calls that wait for its
    /// locks. The default is `host:pid`. A name is cut after 255 characters, or earlier by some stores.
    pub fn identity(mut self, identity: impl Into<String>) -> Self {
        self.identity = identity.into().chars().take(LONGEST_IDENTITY).collect();
        self
    }

    /// Sets the pool that `transactional` calls use if they do not name one.
    ///
    /// The pool's hooks can run before a call has its lock. With `test_before_acquire(false)`, a call saves a round
    /// trip, and replaces a dead connection itself, which your own queries do not. A call's `timeout` starts again when
    /// the call gets its connection, so a full pool can keep a lock taken for twice that time.
    ///
    /// A `Locks` has one pool for each type of database. `DB` is `sqlx::Postgres`, `sqlx::MySql` or
    /// `sqlx::Sqlite`, each of which needs the cargo feature of the same name.
    #[cfg(feature = "sqlx")]
    pub fn pool<DB: crate::transaction::Database>(mut self, pool: sqlx::Pool<DB>) -> Self {
        #[cfg(all(
            any(feature = "sqlx-tls", feature = "zookeeper-tls", feature = "redis"),
            any(feature = "postgres", feature = "mysql")
        ))]
        crate::store::sql::prepare_tls(&*pool.connect_options());
        #[cfg(feature = "postgres")]
        if let Some(pool) = (&pool as &dyn std::any::Any).downcast_ref::<sqlx::PgPool>() {
            self.pool_mistake = address::plain_text::weakened_pool(&pool.connect_options());
            warnings::environment::check_postgres(None);
        }
        self.parts.databases.add(pool);
        self
    }

    /// Runs transactional calls inside `transaction`, so that their writes are rolled back with it.
    /// This option is for tests, and applies to calls on the transaction's database.
    ///
    /// The transaction's pool becomes the [`pool`](Self::pool). If the URL is not `memory:`,
    /// [`connect`](Self::connect) returns [`Error::Config`].
    #[cfg(feature = "sqlx")]
    pub fn test_transaction<DB: crate::transaction::Database>(
        mut self,
        transaction: &crate::transaction::TestTransaction<DB>,
    ) -> Self {
        self.parts.databases.add_test_transaction(transaction.lend());
        self
    }

    /// Sets whether zklock creates its tables if they are missing. The default is `true`.
    ///
    /// With `false`, a missing table causes an error that contains the SQL to run.
    /// [`connect`](Self::connect) reports missing lock tables, and the first transaction reports a
    /// missing `zklock_fence` table. This method needs the feature `postgres`, `mysql` or `sqlite`.
    #[cfg(feature = "sqlx")]
    pub fn migrate(mut self, migrate: bool) -> Self {
        self.parts.databases.migrate(migrate);
        self.migrate = migrate;
        self
    }

    /// Sets whether a `transactional` call that finds its lock taken first waits briefly inside the
    /// database, if that database stores the locks. The default is `true`. With any store, the setting also lets the
    /// first waiters of a path queue for a full pool, so that they do not each wait for it under the lock.
    ///
    /// The brief wait lasts up to 50 ms, or 400 ms with `fair = false`, and uses at most half of the
    /// pool. With `false`, the call joins the queue table at once. A waiter then never occupies a
    /// connection, but passing a lock between processes takes several times as long.
    #[cfg(feature = "sqlx")]
    pub fn wait_in_database(mut self, waits: bool) -> Self {
        self.parts.databases.wait_in_database(waits);
        self
    }

    /// Sets whether a transaction may take its lock itself, if the locks are stored in its own
    /// PostgreSQL, MariaDB or MySQL database. The default is `true`.
    ///
    /// Such a transaction lock ends as soon as its connection breaks, even if the body is still running.
    /// With `false`, every call uses the queue table. That is several times slower, but the lock then
    /// outlasts a broken connection, which matters if the body also acts outside the database. A transaction that
    /// the application has begun can then hold no locks, so its calls get [`Error::Config`].
    #[cfg(feature = "sqlx")]
    pub fn transaction_locks(mut self, are_allowed: bool) -> Self {
        self.parts.databases.transaction_locks(are_allowed);
        self
    }

    /// Sets how long the lock store waits for a heartbeat from this process before it releases the
    /// process's locks. The default is 10 seconds. If `timeout` is less than 1 second,
    /// [`connect`](Self::connect) returns [`Error::Config`].
    ///
    /// A ZooKeeper server may adjust the value to fit its own limits, in which case zklock uses the
    /// adjusted value.
    ///
    /// A held lock survives an outage of half this timeout. zklock sends 12 heartbeats per timeout,
    /// and considers a lock held until about three quarters of the timeout have passed since the
    /// last acknowledged heartbeat. After the process has been paused, that period is shorter until
    /// several heartbeats have been acknowledged again.
    #[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        self.server.session_timeout = timeout;
        self
    }

    /// Sets how long [`connect`](Self::connect) may take. The default is the positive `connect_timeout` of a
    /// PostgreSQL or MySQL address, or else 10 seconds.
    ///
    /// If some servers respond and others do not, at most half of this time is spent waiting for
    /// the unresponsive ones. If a database refuses the connection, `connect` fails immediately
    /// without retrying.
    ///
    /// On a database or Redis, `connect` also frees the locks of processes that have died. To be
    /// sure of a death, it may watch a session for up to this long in addition.
    #[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.server.connect_timeout = timeout;
        self
    }

    /// Makes `connect` free `path` from a dead holder, however long that holder's session timeout is.
    /// The `zklock` command needs this, because it may exit right after trying the lock. This method
    /// is not part of the public API.
    #[doc(hidden)]
    #[cfg(any(feature = "sqlx", feature = "redis"))]
    pub fn __watch_holders_of(mut self, path: crate::LockPath) -> Self {
        self.server.watched_path = Some(path);
        self
    }

    /// Sets how long a call waits during an outage of the lock store before it fails with
    /// [`Error::Unavailable`]. The default is `None`, which lets each call wait for its full
    /// `wait`.
    ///
    /// An outage begins when no server has responded for longer than the session timeout, so
    /// shorter interruptions are not affected. A web service should set one or two seconds, so that
    /// waiting requests do not pile up. Calls succeed again as soon as a server responds.
    ///
    /// This limit does not apply to a [job](crate::OncePerJob) that sets no `wait` of its own.
    #[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
    pub fn outage_wait(mut self, wait: impl Into<Option<Duration>>) -> Self {
        self.server.outage_wait = wait.into();
        self
    }

    /// Adds ZooKeeper credentials, such as `("digest", "user:password")`. This method can be called
    /// more than once.
    ///
    /// The credentials are sent unencrypted, unless the URL turns on TLS with `tls_ca`.
    #[cfg(feature = "zookeeper")]
    pub fn auth(mut self, scheme: impl Into<String>, credentials: impl Into<Vec<u8>>) -> Self {
        self.server.auth.push((scheme.into(), credentials.into()));
        self
    }

    /// Sets the access control list of the ZooKeeper nodes that zklock creates. By default, they get
    /// that of a protected chroot. The option `acl` of the address takes precedence.
    #[cfg(feature = "zookeeper")]
    pub fn acl(mut self, acl: Acl) -> Self {
        self.server.acl = acl;
        self
    }
}

/// The options that apply to every lock store except the in-memory one.
#[cfg_attr(not(feature = "sqlx"), allow(dead_code, reason = "locks in memory need no connection"))]
struct ServerOptions {
    session_timeout: Duration,
    connect_timeout: Duration,
    outage_wait: Option<Duration>,
    last_cause: LastCause,
    #[cfg(any(feature = "sqlx", feature = "redis"))]
    watched_path: Option<crate::LockPath>,
    #[cfg(feature = "zookeeper")]
    auth: Vec<(String, Vec<u8>)>,
    #[cfg(feature = "zookeeper")]
    acl: Acl,
}

impl ServerOptions {
    fn new(url: &str) -> Self {
        Self {
            session_timeout: Duration::from_secs(10),
            connect_timeout: default_connect_timeout(url),
            outage_wait: None,
            last_cause: LastCause::default(),
            #[cfg(any(feature = "sqlx", feature = "redis"))]
            watched_path: None,
            #[cfg(feature = "zookeeper")]
            auth: Vec::new(),
            #[cfg(feature = "zookeeper")]
            acl: Acl::default(),
        }
    }
}

/// Awaiting the builder is the same as calling [`connect`](LocksBuilder::connect).
impl IntoFuture for LocksBuilder {
    type Output = Result<Locks, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.connect())
    }
}

fn default_identity() -> String {
    format!("{}:{}", gethostname::gethostname().display(), process::id())
}

impl_debug!(LocksBuilder, |builder| url: without_secrets(&builder.url), identity: builder.identity);
