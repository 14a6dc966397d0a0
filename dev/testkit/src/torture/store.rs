//! Starts and inspects the lock store of a run.

pub(super) mod contender;
mod ensemble;

use std::str::FromStr;
use std::time::Duration;

use zklock::Locks;

use self::contender::Contender;
use super::paths::{ACCOUNTS, PATHS};
use crate::ensemble::Ensemble;
use crate::error::Error;
use crate::proxy::Proxy;
use crate::redis::Redis;
use crate::server::Folder;
use crate::sql::{MariaDb, MySql, Postgres};

/// The session timeout. The store passes on the locks of a process that is silent for this long.
pub(super) const SESSION: Duration = Duration::from_secs(4);

/// The kind of lock store selected with `--store`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    ZooKeeper,
    Postgres,
    MariaDb,
    MySql,
    Sqlite,
    Redis,
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(word: &str) -> Result<Self, String> {
        match word {
            "zookeeper" => Ok(Self::ZooKeeper),
            "postgres" => Ok(Self::Postgres),
            "mariadb" => Ok(Self::MariaDb),
            "mysql" => Ok(Self::MySql),
            "redis" => Ok(Self::Redis),
            "sqlite" => Ok(Self::Sqlite),
            _ => {
                Err(format!("unknown store {word}; use zookeeper, postgres, mariadb, mysql, sqlite or redis"))
            }
        }
    }
}

/// A running lock store, with its servers and proxies.
#[derive(Debug)]
pub(crate) enum Store {
    ZooKeeper(Ensemble),
    Tables(Box<Tables>),
}

/// A lock store in an SQL database or in Redis.
#[derive(Debug)]
pub(crate) struct Tables {
    /// The URL that the holders connect to.
    pub(super) url: String,
    /// The URL for administrators, which bypasses the proxy.
    pub(super) direct: String,
    /// The proxy between the holders and the store. SQLite has none, because it uses no network.
    pub(super) proxy: Option<Proxy>,
    /// A client that bypasses the proxy to inspect the lock queues.
    pub(super) observer: Locks,
    /// Whether the counters are stored in the same database as the locks.
    pub(super) has_counters: bool,
    pub(super) host: Host,
}

#[derive(Debug)]
pub(crate) enum Host {
    /// The locks are stored on the PostgreSQL server that also stores the counters.
    Postgres,
    MariaDb(Box<MariaDb>),
    MySql(Box<MySql>),
    Redis(Box<Redis>),
    Sqlite(Folder),
}

impl Host {
    /// Runs `sql` if this host is MariaDB or MySQL, and returns `None` otherwise.
    pub(super) async fn mysql(&self, url: &str, sql: &str) -> Result<Option<String>, Error> {
        match self {
            Self::MariaDb(server) => server.sql(url, sql).await.map(Some),
            Self::MySql(server) => server.sql(url, sql).await.map(Some),
            Self::Postgres | Self::Redis(_) | Self::Sqlite(_) => Ok(None),
        }
    }
}

const CREATE_USER: &str = "CREATE USER holder; GRANT ALL ON * TO holder";

impl Store {
    /// Starts the store. `counters` is the server and the URL of the database that the holders
    /// write to.
    pub(super) async fn start(kind: Kind, counters: (&Postgres, &str)) -> Result<Self, Error> {
        let (_, url) = counters;
        let (direct, host) = match kind {
            Kind::ZooKeeper => return Ok(Self::ZooKeeper(ensemble::start().await?)),
            Kind::Postgres => (url.to_owned(), Host::Postgres),
            Kind::MariaDb | Kind::MySql => {
                if kind == Kind::MySql
                    && let Some(server) = MySql::start().await?
                {
                    println!("locks in MySQL");
                    (server.create_database("locks").await?, Host::MySql(Box::new(server)))
                } else {
                    println!("locks in MariaDB");
                    // With this setting, the accounts' commits survive when the server is killed.
                    let server =
                        MariaDb::builder().option("--innodb-flush-log-at-trx-commit=2").start().await?;
                    (server.create_database("locks").await?, Host::MariaDb(Box::new(server)))
                }
            }
            Kind::Redis => {
                let server = Redis::start(&[]).await?;
                (server.url(), Host::Redis(Box::new(server)))
            }
            Kind::Sqlite => {
                let folder = Folder::create("torture-locks")?;
                let file = folder.path().join("locks.db");
                (format!("sqlite:{}?mode=rwc", file.display()), Host::Sqlite(folder))
            }
        };
        let observer = Locks::builder(&direct).identity("observer").session_timeout(SESSION).connect().await;
        let observer = observer
            .map_err(|error| Error::io("connecting to the lock store")(std::io::Error::other(error)))?;
        // The holders do not log in as root, because a read-only server still lets root write.
        host.mysql(&direct, &format!("{CREATE_USER}; {}", mysql_tables())).await?;
        let (url, proxy) = if let Host::Sqlite(_) = host {
            (direct.clone(), None)
        } else {
            let proxy = Proxy::start(&direct).await?;
            (proxy.url(&direct).replace("//root@", "//holder@"), Some(proxy))
        };
        let has_counters = kind == Kind::Postgres;
        Ok(Self::Tables(Box::new(Tables { url, direct, proxy, observer, has_counters, host })))
    }

    /// Returns the URL that the holders connect to.
    pub(super) fn url(&self) -> String {
        match self {
            Self::ZooKeeper(ensemble) => ensemble.url(),
            Self::Tables(tables) => tables.url.clone(),
        }
    }

    /// Returns `true` if the locks and the counters share a database, so that a fault of that
    /// database affects both.
    pub(super) fn has_counters(&self) -> bool {
        matches!(self, Self::Tables(tables) if tables.has_counters)
    }

    pub(super) fn heal(&self) -> Result<(), Error> {
        match self {
            Self::ZooKeeper(ensemble) => ensemble.heal(),
            Self::Tables(tables) => tables.proxy.as_ref().map_or(Ok(()), Proxy::heal),
        }
    }

    /// Returns the holders and waiters of all lock paths.
    pub(super) async fn contenders(&self) -> Result<Vec<Contender>, Error> {
        match self {
            Self::ZooKeeper(ensemble) => contender::contenders(ensemble).await,
            Self::Tables(tables) => tables.contenders().await,
        }
    }

    /// Returns whether the session of `contender` is still alive.
    pub(super) async fn is_alive(&self, contender: &Contender) -> Result<bool, Error> {
        match self {
            Self::ZooKeeper(ensemble) => contender::is_alive(ensemble, contender.session).await,
            // These stores only show a session through its queue entries, so assume that it is
            // alive.
            Self::Tables(_) => Ok(true),
        }
    }

    /// Sends a trivial request to the store, so that the caller can measure its response time.
    pub(super) async fn ping(&self, turn: usize) {
        match self {
            Self::ZooKeeper(ensemble) => {
                let _ = ensemble.member(turn % ensemble.len()).word("ruok").await;
            }
            Self::Tables(tables) => drop(tables.observer.inspect("/nobody").await),
        }
    }
}

impl Tables {
    async fn contenders(&self) -> Result<Vec<Contender>, Error> {
        let mut contenders = Vec::new();
        for path in PATHS.map(|(path, _)| path).into_iter().chain(ACCOUNTS) {
            let queue = self.observer.inspect(path).await;
            let queue =
                queue.map_err(|error| Error::io("inspecting a queue")(std::io::Error::other(error)))?;
            contenders.extend(queue.into_iter().map(|entry| Contender {
                node: format!("{path}/{}", entry.name),
                process: entry.identity.unwrap_or_default(),
                session: 0,
            }));
        }
        Ok(contenders)
    }
}

/// Returns the SQL that stores the accounts on MariaDB or MySQL. They get a database of their own,
/// because the faults in `operations` empty and restore the whole database of the locks.
fn mysql_tables() -> String {
    format!(
        "CREATE DATABASE accounts; GRANT ALL ON accounts.* TO holder;
         CREATE TABLE accounts.counter (path varchar(100) PRIMARY KEY, value bigint NOT NULL);
         CREATE TABLE accounts.increment (id serial, path text, value bigint, token text, op text);
         INSERT INTO accounts.counter VALUES ('{}', 0)",
        ACCOUNTS.join("', 0), ('")
    )
}
