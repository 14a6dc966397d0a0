//! Where the locks of a run are.

use std::str::FromStr;

use zklock::Locks;

use super::holder::SESSION;
use super::operator::{self, Contender};
use super::work::PATHS;
use crate::ensemble::Ensemble;
use crate::error::Error;
use crate::proxy::Proxy;
use crate::redis::Redis;
use crate::server::Folder;
use crate::sql::{MariaDb, MySql, Postgres};

/// Which store is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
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
            _ => Err(format!(
                "--store {word}: zookeeper, postgres, mariadb, mysql, sqlite and redis are known"
            )),
        }
    }
}

/// A store with all that it takes.
#[derive(Debug)]
pub(super) enum Store {
    ZooKeeper(Ensemble),
    Tables(Box<Tables>),
}

/// Locks in the rows of a database, or in Redis.
#[derive(Debug)]
pub(super) struct Tables {
    /// For the holders.
    pub(super) url: String,
    /// On that way, where there is a network.
    pub(super) proxy: Option<Proxy>,
    /// Somebody who sees what they have.
    pub(super) observer: Locks,
    /// What is written under the locks is there too.
    pub(super) has_counters: bool,
    pub(super) home: Home,
}

#[derive(Debug)]
pub(super) enum Home {
    /// The server of the counters.
    Postgres,
    MariaDb(Box<MariaDb>),
    MySql {
        _server: Box<MySql>,
    },
    Redis(Box<Redis>),
    Sqlite {
        _folder: Folder,
    },
}

impl Store {
    /// `counters` is the database that the holders write to, and its address.
    pub(super) async fn start(kind: Kind, counters: (&Postgres, &str)) -> Result<Self, Error> {
        let (_, url) = counters;
        let (direct, home) = match kind {
            Kind::ZooKeeper => return Ok(Self::ZooKeeper(super::supervisor::ensemble().await?)),
            Kind::Postgres => (url.to_owned(), Home::Postgres),
            Kind::MariaDb | Kind::MySql => {
                if kind == Kind::MySql
                    && let Some(server) = MySql::start().await?
                {
                    println!("locks in MySQL");
                    (server.create_database("locks").await?, Home::MySql { _server: Box::new(server) })
                } else {
                    println!("locks in MariaDB");
                    let server = MariaDb::start().await?;
                    (server.create_database("locks").await?, Home::MariaDb(Box::new(server)))
                }
            }
            Kind::Redis => {
                let server = Redis::start(&[]).await?;
                (server.url(), Home::Redis(Box::new(server)))
            }
            Kind::Sqlite => {
                let folder = Folder::create("torture-locks")?;
                let file = folder.path().join("locks.db");
                (format!("sqlite:{}?mode=rwc", file.display()), Home::Sqlite { _folder: folder })
            }
        };
        let observer = Locks::builder(&direct).identity("observer").session_timeout(SESSION).connect().await;
        let observer =
            observer.map_err(|error| Error::io("connecting to the locks")(std::io::Error::other(error)))?;
        let (url, proxy) = if let Home::Sqlite { .. } = home {
            (direct, None)
        } else {
            let proxy = Proxy::start(&direct).await?;
            (proxy.url(&direct), Some(proxy))
        };
        let has_counters = kind == Kind::Postgres;
        Ok(Self::Tables(Box::new(Tables { url, proxy, observer, has_counters, home })))
    }

    /// What the holders are told.
    pub(super) fn url(&self) -> String {
        match self {
            Self::ZooKeeper(ensemble) => ensemble.url(),
            Self::Tables(tables) => tables.url.clone(),
        }
    }

    /// Whether a fault of the database that is written to is one of the locks too.
    pub(super) fn has_counters(&self) -> bool {
        matches!(self, Self::Tables(tables) if tables.has_counters)
    }

    pub(super) fn heal(&self) -> Result<(), Error> {
        match self {
            Self::ZooKeeper(ensemble) => ensemble.heal(),
            Self::Tables(tables) => tables.proxy.as_ref().map_or(Ok(()), Proxy::heal),
        }
    }

    /// All contenders of all paths.
    pub(super) async fn contenders(&self) -> Result<Vec<Contender>, Error> {
        match self {
            Self::ZooKeeper(ensemble) => operator::contenders(ensemble).await,
            Self::Tables(tables) => tables.contenders().await,
        }
    }

    /// Whether a session lives. A session of zklock always has a node.
    pub(super) async fn is_alive(&self, contender: &Contender) -> Result<bool, Error> {
        match self {
            Self::ZooKeeper(ensemble) => operator::is_alive(ensemble, contender.session).await,
            // Its row is not shown without a place.
            Self::Tables(_) => Ok(true),
        }
    }

    /// Asks for next to nothing.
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
        for (path, _) in PATHS {
            let line = self.observer.inspect(path).await;
            let line = line.map_err(|error| Error::io("looking at a line")(std::io::Error::other(error)))?;
            contenders.extend(line.into_iter().map(|entry| Contender {
                node: format!("{path}/{}", entry.name),
                process: entry.identity.unwrap_or_default(),
                session: 0,
            }));
        }
        Ok(contenders)
    }
}
