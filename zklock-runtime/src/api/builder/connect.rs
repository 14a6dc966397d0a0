//! Chooses the lock store from the builder's URL, and connects to it.

use std::sync::Arc;
#[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
use std::time::Duration;

#[cfg(any(feature = "sqlx", feature = "redis"))]
use super::ServerOptions;
use super::{LocksBuilder, without_secrets};
#[cfg(any(feature = "sqlx", feature = "redis"))]
use crate::store::queue::{Connect, Settings};
#[cfg(feature = "redis")]
use crate::store::redis;
#[cfg(feature = "sqlx")]
use crate::store::sql;
#[cfg(feature = "zookeeper")]
use crate::{
    background::clock::Tick,
    store::zookeeper::{Address, Config, Known, Limit, Sessions},
};
use crate::{
    background::thread::Background,
    error::Error,
    handle::locks::Locks,
    store::{Store, memory::Memory},
};

impl LocksBuilder {
    /// Connects to the lock store.
    ///
    /// # Errors
    ///
    /// - [`Error::Config`] if the URL or an option is invalid.
    /// - [`Error::Unavailable`] if no server responded within the connect timeout.
    /// - [`Error::Refused`] if the store rejected the credentials or a permission is missing.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future leaves no session or thread behind.
    #[cfg_attr(
        not(feature = "sqlx"),
        expect(unused_mut, reason = "only the database of a pool is taken out")
    )]
    pub async fn connect(mut self) -> Result<Locks, Error> {
        if self.url == "memory:" {
            return self.open_memory();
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
            return self.connect_zookeeper().await;
        }
        #[cfg(feature = "redis")]
        if redis::is_address(&self.url) {
            return self.connect_redis().await;
        }
        #[cfg(feature = "sqlx")]
        if let Some(database) = self.database.take() {
            return self.connect_queue(database).await;
        }
        #[cfg(feature = "sqlx")]
        if let Some(database) = sql::at_address(&self.url) {
            return self.connect_queue(database?).await;
        }
        #[cfg(feature = "zookeeper")]
        let suggestion = Address::meant_by(&self.url).map(|url| format!("{url:?}"));
        #[cfg(not(feature = "zookeeper"))]
        let suggestion: Option<String> = None;
        Err(Error::Config {
            reason: format!(
                "{:?} is not a supported lock store URL; write {}",
                without_secrets(&self.url),
                suggestion.unwrap_or_else(supported_urls)
            ),
        })
    }

    pub(super) fn open_memory(self) -> Result<Locks, Error> {
        let background = match &self.clock {
            Some(clock) => Arc::new(Background::of_test(clock)),
            None => start_background()?,
        };
        let memory = Memory::new(self.identity.as_str().into(), background.timers().clone());
        Ok(self.assemble(Arc::new(memory), background))
    }

    #[cfg(feature = "zookeeper")]
    async fn connect_zookeeper(mut self) -> Result<Locks, Error> {
        let server = std::mem::take(&mut self.server);
        let session_timeout = checked_session_timeout(server.session_timeout)?;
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
        let background = start_background()?;
        let deadline = Tick::now() + server.connect_timeout;
        let connected = Sessions::connect(background.clone(), config, deadline).await;
        match connected {
            Ok(zookeeper) => Ok(self.assemble(Arc::new(zookeeper), background)),
            Err(error) => {
                background.stop_after(async {});
                Err(error)
            }
        }
    }

    #[cfg(any(feature = "sqlx", feature = "redis"))]
    async fn connect_queue(self, store: Connect) -> Result<Locks, Error> {
        let ServerOptions { session_timeout, connect_timeout, outage_wait, .. } = self.server;
        let session_timeout = checked_session_timeout(session_timeout)?;
        let identity = self.identity.as_str().into();
        let settings = Settings {
            outage_wait,
            lease: session_timeout,
            connect_timeout,
            identity,
            migrate: self.migrate,
        };
        let background = start_background()?;
        match store.run(background.clone(), settings).await {
            Ok(locks) => Ok(self.assemble(locks, background)),
            Err(error) => {
                background.stop_after(async {});
                Err(error)
            }
        }
    }

    #[cfg(feature = "redis")]
    async fn connect_redis(self) -> Result<Locks, Error> {
        let ServerOptions { session_timeout, connect_timeout, .. } = self.server;
        let store = redis::at_address(&self.url, checked_session_timeout(session_timeout)?, connect_timeout).map_err(|reason| {
            let url = without_secrets(&self.url);
            Error::Config {
                reason: format!("{url:?} is not a Redis address, such as \"redis://user:password@host:6379/0\": {reason}"),
            }
        })?;
        self.connect_queue(store).await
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
    Error::Config {
        reason: format!("`{option}` works only with in-memory locks; use `Locks::builder(\"memory:\")`"),
    }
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
    let mut text = String::from("\"memory:\"");
    for (address, ..) in all.iter().filter(|(.., is_enabled)| *is_enabled) {
        text = format!("{address} or {text}");
    }
    for (address, feature, _) in all.iter().filter(|(.., is_enabled)| !is_enabled) {
        text = format!("{text}, or enable the feature `{feature}` for {address}");
    }
    text
}

/// The shortest allowed session timeout. ZooKeeper servers with the usual `tickTime` would not
/// grant a shorter one anyway.
#[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
const SHORTEST_SESSION: Duration = Duration::from_secs(1);

/// The longest session timeout that zklock requests, because ZooKeeper's protocol stores the
/// milliseconds in an `i32`. With the usual settings, ZooKeeper grants at most 40 seconds.
#[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
const LONGEST_SESSION: Duration = Duration::from_millis(i32::MAX.unsigned_abs() as u64);

/// Rejects a session timeout below `SHORTEST_SESSION`, and lowers one above `LONGEST_SESSION` to
/// that limit.
#[cfg(any(feature = "zookeeper", feature = "sqlx", feature = "redis"))]
fn checked_session_timeout(timeout: Duration) -> Result<Duration, Error> {
    if timeout >= SHORTEST_SESSION {
        return Ok(timeout.min(LONGEST_SESSION));
    }
    Err(Error::Config {
        reason: format!(
            "a `session_timeout` of {timeout:?} is too short, because a brief pause would make the process lose its \
             locks; use at least {SHORTEST_SESSION:?}"
        ),
    })
}

fn start_background() -> Result<Arc<Background>, Error> {
    let background = Background::start().map_err(|error| Error::Config {
        reason: format!("cannot start zklock's background thread: {error}"),
    })?;
    Ok(Arc::new(background))
}
