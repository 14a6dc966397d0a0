//! The options that select the lock store.

use std::time::Duration;

use zklock::{Locks, LocksBuilder};

use crate::{duration, failure::Failure};

// This type does not implement `Debug`, because its fields contain passwords.
#[derive(clap::Args)]
pub(crate) struct Store {
    /// The address of the lock store
    ///
    /// Use the same address as your services. Its scheme is postgres, mysql, sqlite, zk, redis,
    /// rediss, redis+sentinel, redis+cluster or redis+unix. If the address contains a password, set
    /// the environment variable instead, because other users can see the arguments of a process.
    #[arg(long, global = true, env = "ZKLOCK_URL", hide_env_values = true)]
    url: Option<String>,
    /// How long to try to connect to the lock store
    #[arg(long, global = true, value_name = "DURATION", default_value = "10s", value_parser = duration::positive)]
    connect_timeout: Duration,
    /// Credentials for the digest scheme of ZooKeeper
    #[arg(
        long,
        global = true,
        value_name = "USER:PASSWORD",
        env = "ZKLOCK_ZOOKEEPER_AUTH",
        hide_env_values = true
    )]
    zookeeper_auth: Option<String>,
}

impl Store {
    /// Returns the address without the blanks around it.
    pub(crate) fn url(&self) -> Result<&str, Failure> {
        match self.url.as_deref().map(str::trim) {
            None | Some("") => Err(Failure::usage("no lock store was given; set ZKLOCK_URL, or pass --url")),
            Some(url) if url.eq_ignore_ascii_case("memory:") => Err(Failure::usage(
                "locks in memory exist only inside one process; give the address of a server or an SQLite file",
            )),
            Some(url) => Ok(url),
        }
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        self.connect_timeout
    }

    /// Returns a builder for the lock store. By default, the builder creates missing tables when it
    /// connects, so a read-only command must turn that off.
    pub(crate) fn builder(&self) -> Result<LocksBuilder, Failure> {
        self.url()?;
        // The library gets the address exactly as a service would pass it, because a trailing blank
        // can be part of the name of an existing SQLite file or of a ZooKeeper chroot.
        let url = self.url.as_deref().unwrap_or_default();
        let builder = Locks::builder(url).connect_timeout(self.connect_timeout);
        Ok(match &self.zookeeper_auth {
            Some(credentials) => builder.auth("digest", credentials.as_str()),
            None => builder,
        })
    }
}

/// A type of SQL database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Dialect {
    #[value(alias = "postgresql")]
    Postgres,
    #[value(alias = "mariadb")]
    Mysql,
    Sqlite,
}

impl Dialect {
    /// Returns the type of the database at `url`, or `None` if `url` does not name an SQL database.
    pub(crate) fn of_url(url: &str) -> Option<Self> {
        let (scheme, _) = url.split_once(':')?;
        clap::ValueEnum::from_str(scheme, true).ok()
    }
}
