//! Chooses the lock store from the builder's URL, and connects to it.

use std::{sync::Arc, time::Duration};

use futures_util::TryFutureExt as _;

use super::{LocksBuilder, ServerOptions, address, warnings};
#[cfg(any(feature = "sqlx", feature = "redis"))]
use crate::store::queue::{Connect, Settings};
#[cfg(feature = "redis")]
use crate::store::redis;
#[cfg(feature = "sqlx")]
use crate::store::{lazy::awaits_call, sql};
#[cfg(feature = "zookeeper")]
use crate::{
    background::clock::Tick,
    store::zookeeper::{Address, Config, Known, Limit, Sessions, ZooKeeperAdmin},
    typed::{auth_name, has_ambiguous_login},
};
use crate::{
    background::thread::Background,
    boxed::BoxFuture,
    error::Error,
    handle::locks::{Locks, Parts},
    store::{
        Store,
        lazy::{Lazy, LazySettings},
        memory::Memory,
    },
    typed::{library_or_command, without_secrets},
};

/// A lock store whose address and options have been checked, but which has not been contacted.
pub(super) struct Target {
    attempt: Attempt,
    /// The operator's view of the store, or the reason why the address is unfit for operators.
    pub(super) admin: Result<Arc<dyn crate::store::admin::AdminStore>, Error>,
}

/// One attempt to connect. The flag is set if no caller is waiting for the attempt, which must then
/// create no tables.
type Attempt =
    Box<dyn FnOnce(Arc<Background>, bool) -> BoxFuture<'static, Result<Arc<dyn Store>, Error>> + Send>;

impl LocksBuilder {
    /// Connects to the lock store.
    ///
    /// # Errors
    ///
    /// - [`Error::Config`] if the URL or an option is invalid, or if two annotated functions share the `name` of `once`.
    /// - [`Error::Unavailable`] if no server responded within the connect timeout.
    /// - [`Error::Refused`] if the store rejected the credentials or a permission is missing.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future leaves no session or thread behind.
    pub async fn connect(mut self) -> Result<Locks, Error> {
        self.prepare()?;
        if self.url == "memory:" {
            return self.open_memory();
        }
        self.check_test_options()?;
        let attempt = self.target()?.attempt;
        let background = start_background()?;
        match attempt(background.clone(), false).await {
            Ok(store) => Ok(Locks::assemble(store, None, background, self.take_parts())),
            Err(error) => {
                background.stop_after(async {});
                Err(error)
            }
        }
    }

    /// Returns the `Locks` immediately, and connects to the lock store in the background. Use this
    /// method if the service must be able to start before its database does.
    ///
    /// zklock logs errors, and retries after each one with a pause of at most one second. Until it
    /// has connected, [`Locks::health`] returns [`Connecting`](crate::Health::Connecting), and calls
    /// behave as during an outage: they wait for their `wait` or `outage_wait`, and then fail with
    /// [`Error::Unavailable`], whose source is the last error. A wrong password is therefore not
    /// reported here, and shows as a service that never becomes ready.
    ///
    /// A program that tries a lock once and exits should await the builder instead. Connecting frees the
    /// locks of dead processes, such as the program's previous run, which can take their `session_timeout`.
    ///
    /// Missing lock tables are left to the first call, so that a dump can still be loaded into an
    /// empty database. The state is already [`Ready`](crate::Health::Ready) if zklock may create them.
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # #[cfg(feature = "postgres")]
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// let pool = sqlx::PgPool::connect_lazy("postgres://shop@db/shop")?;
    /// let locks = zklock::Locks::database(pool).connect_lazy()?;
    /// locks.install();
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`Error::Config`] if the URL or an option is invalid, or if two annotated functions share the `name`
    /// of `once`.
    pub fn connect_lazy(mut self) -> Result<Locks, Error> {
        self.prepare()?;
        if self.url == "memory:" {
            return self.open_memory();
        }

        self.check_test_options()?;
        // Check the address and the options without connecting, so that the caller gets those errors now.
        self.target()?;

        let parts = self.take_parts();
        let ServerOptions { session_timeout, outage_wait, .. } = self.server;
        let settings = LazySettings {
            address: if self.url.is_empty() { "the database".to_owned() } else { without_secrets(&self.url) },
            supports_ttl: self.url.starts_with("zk://"),
            opens_file: self.has_sqlite_pool || self.url.starts_with("sqlite:"),
            session_timeout,
            outage_wait,
            last_cause: self.server.last_cause.clone(),
        };

        let background = start_background()?;
        let thread = background.clone();
        let lazy = Lazy::start(&background, settings, move |is_idle| match self.target() {
            Ok(target) => (target.attempt)(thread.clone(), is_idle),
            Err(error) => Box::pin(async { Err(error) }),
        });
        Ok(Locks::assemble(Arc::new(lazy.clone()), Some(lazy), background, parts))
    }

    /// Returns the URL in the form that the stores expect, and warns about likely mistakes in it.
    pub(crate) fn normalized_url(&self) -> String {
        let url = address::normalize(&self.url);
        warnings::check_address(&url);
        url
    }

    pub(super) fn open_memory(mut self) -> Result<Locks, Error> {
        let background = match &self.clock {
            Some(clock) => Arc::new(Background::of_test(clock)),
            None => start_background()?,
        };
        let memory = Memory::new(self.identity.as_str().into(), background.timers().clone());
        let parts = Parts { is_in_memory: true, ..self.take_parts() };
        Ok(Locks::assemble(Arc::new(memory), None, background, parts))
    }

    fn check_test_options(&self) -> Result<(), Error> {
        if self.clock.is_some() {
            return Err(only_in_memory("test_clock"));
        }
        #[cfg(feature = "sqlx")]
        if self.parts.databases.has_test_transaction() {
            return Err(only_in_memory("test_transaction"));
        }
        Ok(())
    }

    /// Makes the checks that apply to every store, and normalizes the URL.
    fn prepare(&mut self) -> Result<(), Error> {
        if self.parts.max_calls == Some(0) {
            return Err(Error::config(
                "a `max_calls` of zero would refuse every call; use `None` for no limit",
            ));
        }

        if let Some(reason) = self.pool_mistake {
            return Err(Error::config(format!("the connections of the pool may be unencrypted: {reason}")));
        }

        #[cfg(feature = "sqlx")]
        crate::transaction::check_declared_names()?;
        #[cfg(feature = "sqlite")]
        address::check_trailing_blanks(&self.url)?;
        self.url = self.normalized_url();
        Ok(())
    }

    /// Chooses the store, and checks its address and options without contacting it.
    pub(super) fn target(&self) -> Result<Target, Error> {
        #[cfg(feature = "zookeeper")]
        if self.url.starts_with("zk://") {
            return self.zookeeper_target();
        }
        #[cfg(feature = "redis")]
        if redis::is_address(&self.url) {
            return self.redis_target();
        }
        #[cfg(feature = "sqlx")]
        if let Some(database) = &self.database {
            return self.queue_target(database(self.migrate));
        }
        #[cfg(feature = "sqlx")]
        if let Some(database) = sql::at_address(&driver_address(&self.url)?, self.migrate) {
            return self.database_target(database);
        }

        #[cfg(feature = "zookeeper")]
        let suggestion = match Address::meant_by(&self.url) {
            Some(url) if !has_ambiguous_login(&self.url) => format!("{url:?}"),
            _ => supported_urls(),
        };
        #[cfg(not(feature = "zookeeper"))]
        let suggestion = supported_urls();

        let advice = address::advice(&self.url)
            .unwrap_or_else(|| format!("write {suggestion}{}", address::advice_to_keep_tls(&self.url)));
        let reason = format!("{:?} is not a supported lock store URL; {advice}", without_secrets(&self.url));
        Err(Error::config(reason))
    }

    #[cfg(feature = "zookeeper")]
    pub(crate) fn zookeeper_config(&self) -> Result<Config, Error> {
        let server = &self.server;
        let session_timeout = checked_session_timeout(server.session_timeout)?;
        let address = Address::parse(&self.url).map_err(|reason| {
            // The parser's error message may quote the text after the last `@` as the host. If that
            // `@` could be inside a password, use a fixed message instead, so that no part of the
            // password is shown.
            let reason = if has_ambiguous_login(&self.url) && !Address::has_at_only_in_options(&self.url) {
                format!(
                    "its only options are tls_ca, tls_cert, tls_key, sasl_user, sasl_password and acl; \
                     write an `@` in a value as %40, and pass other credentials to {}",
                    auth_name()
                )
            } else {
                reason
            };
            Error::config(format!("{:?} is not a ZooKeeper address: {reason}", without_secrets(&self.url)))
        })?;

        if address.has_option_in_chroot() {
            return Err(Error::config(OPTION_IN_CHROOT));
        }
        warnings::check_zookeeper(&self.url, &server.auth);

        let config = Config {
            address,
            session_timeout,
            identity: self.identity.as_str().into(),
            auth: server.auth.clone(),
            acl: server.acl,
            share: Limit::default(),
            outage_wait: server.outage_wait,
            known: Known::default(),
            last_cause: server.last_cause.clone(),
        };
        config.check_features()?;
        Ok(config)
    }

    #[cfg(feature = "zookeeper")]
    fn zookeeper_target(&self) -> Result<Target, Error> {
        let config = self.zookeeper_config()?;
        let admin = Arc::new(ZooKeeperAdmin(config.clone()));
        let connect_timeout = self.server.connect_timeout;
        let attempt: Attempt = Box::new(move |background, _| {
            Box::pin(async move {
                let sessions = Sessions::connect(background, config, Tick::now() + connect_timeout).await?;
                Ok(Arc::new(sessions) as Arc<dyn Store>)
            })
        });
        Ok(Target { attempt, admin: Ok(admin) })
    }

    #[cfg(any(feature = "sqlx", feature = "redis"))]
    fn queue_target(&self, store: Connect) -> Result<Target, Error> {
        let settings = Settings {
            outage_wait: self.server.outage_wait,
            lease: checked_session_timeout(self.server.session_timeout)?,
            connect_timeout: self.server.connect_timeout,
            identity: self.identity.as_str().into(),
            is_idle: false,
            last_cause: self.server.last_cause.clone(),
            watched_path: self.server.watched_path.clone(),
        };
        let admin = Ok(store.admin());
        let attempt = move |background, is_idle| store.run(background, Settings { is_idle, ..settings });
        Ok(Target { attempt: Box::new(attempt), admin })
    }

    /// Checks the database at the builder's URL. If the URL seems to have its password in the wrong
    /// place, the errors of the driver and the server could reveal the password, so they are replaced
    /// with a fixed message. A service still tries the URL, because a database may really have an `@`
    /// in its name, whereas an operator gets that message at once.
    #[cfg(feature = "sqlx")]
    fn database_target(&self, database: Result<Connect, Error>) -> Result<Target, Error> {
        let Some(reason) = address::misplaced_password(&self.url) else {
            return self.queue_target(database?);
        };
        let error = Error::config(format!("cannot connect to {:?}: {reason}", without_secrets(&self.url)));
        let unmasked = self.queue_target(database.map_err(|_| error.clone())?)?.attempt;
        let admin = Err(error.clone());
        let mask = |failure| if awaits_call(&failure) { failure } else { error };
        let attempt: Attempt =
            Box::new(|background, is_idle| Box::pin(unmasked(background, is_idle).map_err(mask)));
        Ok(Target { attempt, admin })
    }

    #[cfg(feature = "redis")]
    fn redis_target(&self) -> Result<Target, Error> {
        let ServerOptions { session_timeout, connect_timeout, .. } = self.server;
        let lease = checked_session_timeout(session_timeout)?;

        let store = redis::at_address(&self.url, lease, connect_timeout, self.server.last_cause.clone());
        let store = store.map_err(|reason| {
            let url = without_secrets(&self.url);
            Error::config(format!(
                "{url:?} is not a Redis address, such as \"redis://user:password@host:6379/0\": {reason}"
            ))
        })?;
        self.queue_target(store)
    }

    /// Moves the options of the `Locks` out of the builder, which `connect_lazy` keeps for its attempts.
    fn take_parts(&mut self) -> Parts {
        // A stalled leader is logged after one session timeout. Use at least one second, because
        // the memory store accepts any session timeout, including zero.
        self.parts.leader_stall.log_after = self.server.session_timeout.max(Duration::from_secs(1));
        #[cfg(feature = "postgres")]
        if let Ok(url) = driver_address(&self.url) {
            self.parts.databases.set_process(&self.identity, &url);
        }
        std::mem::take(&mut self.parts)
    }
}

/// Translates the normalized address of a database for sqlx, or refuses it if one of its settings would be ignored.
/// sqlx's parser must see only the result, because it logs the value of an unknown parameter.
pub(crate) fn driver_address(url: &str) -> Result<String, Error> {
    #[cfg(feature = "postgres")]
    if let Some(reason) = warnings::environment::invalid_ssl_mode(url) {
        return Err(Error::config(reason));
    }

    #[cfg(any(feature = "postgres", feature = "mysql"))]
    return with_expected_tls(url).map_err(|reason| {
        let reason = address::misplaced_password(url).unwrap_or(&reason);
        Error::config(format!("cannot connect to {:?}: {reason}", without_secrets(url)))
    });
    #[cfg(not(any(feature = "postgres", feature = "mysql")))]
    Ok(url.to_owned())
}

/// Translates `url` for sqlx, unless its connections would have less TLS than it suggests.
#[cfg(any(feature = "postgres", feature = "mysql"))]
fn with_expected_tls(url: &str) -> Result<String, String> {
    let translated = address::for_driver(url)?;
    let weakened = address::plain_text::weakened_tls(url, &translated, sqlx_core::net::tls::available());
    weakened.map_or(Ok(translated), |reason| Err(reason.to_owned()))
}

/// Returns how long connecting to `url` may take, unless the builder sets another limit.
pub(crate) fn default_connect_timeout(url: &str) -> Duration {
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    if let Some(timeout) = address::connect_timeout(&address::normalize(url)) {
        return timeout;
    }
    Duration::from_secs(10)
}

/// This message does not quote the chroot, which may contain a password.
const OPTION_IN_CHROOT: &str = "the path of the ZooKeeper address contains text that looks like an \
    option, such as `&tls=true`. That text is part of the chroot and secures nothing; options follow a `?`, \
    as in `?tls_ca=FILE` or `?acl=chroot`. Before you change the path, stop all services that \
    use it, or processes with the two paths will not exclude each other";

fn only_in_memory(option: &str) -> Error {
    Error::config(format!("`{option}` works only with in-memory locks; use `Locks::builder(\"memory:\")`"))
}

/// Lists the supported URL formats for an error message, including those that need a cargo feature
/// that is not enabled.
fn supported_urls() -> String {
    let all = [
        ("\"zk://host:port,host:port/chroot\"", "zookeeper", cfg!(feature = "zookeeper")),
        ("\"postgres://user@host/database\"", "postgres", cfg!(feature = "postgres")),
        ("\"mysql://user@host/database\"", "mysql", cfg!(feature = "mysql")),
        ("\"sqlite:file.db\"", "sqlite", cfg!(feature = "sqlite")),
        ("\"redis://host:port\"", "redis", cfg!(feature = "redis")),
    ];
    let enabled = all.iter().rev().filter(|(.., is_enabled)| *is_enabled).map(|(address, ..)| *address);
    let memory = library_or_command(Some("\"memory:\""), None);
    let mut text = enabled.chain(memory).collect::<Vec<_>>().join(" or ");
    for (address, feature, _) in all.iter().filter(|(.., is_enabled)| !is_enabled) {
        text = format!("{text}, or enable the feature `{feature}` for {address}");
    }
    text
}

/// The shortest allowed session timeout. ZooKeeper servers with the usual `tickTime` would not
/// grant a shorter one anyway.
const SHORTEST_SESSION: Duration = Duration::from_secs(1);

/// The longest session timeout that zklock requests, because ZooKeeper's protocol stores the
/// milliseconds in an `i32`. With the usual settings, ZooKeeper grants at most 40 seconds.
const LONGEST_SESSION: Duration = Duration::from_millis(i32::MAX.unsigned_abs() as u64);

/// Rejects a session timeout below `SHORTEST_SESSION`, and lowers one above `LONGEST_SESSION` to
/// that limit.
fn checked_session_timeout(timeout: Duration) -> Result<Duration, Error> {
    if timeout >= SHORTEST_SESSION {
        return Ok(timeout.min(LONGEST_SESSION));
    }
    let name = library_or_command("`session_timeout`", "--session-timeout");
    Err(Error::config(format!(
        "a {name} of {timeout:?} is too short. A brief pause would make the process lose \
         its locks; use at least {SHORTEST_SESSION:?}"
    )))
}

fn start_background() -> Result<Arc<Background>, Error> {
    crate::store::attempt::skip_ahead();
    let background = Background::start()
        .map_err(|error| Error::config(format!("cannot start zklock's background thread: {error}")))?;
    Ok(Arc::new(background))
}
