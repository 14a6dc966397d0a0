//! Starts the lock stores that the `payment` and `limits` workloads run on.

use std::{
    any::Any,
    fs::{self, File},
};

use zklock::sqlx::{Connection as _, Executor as _, MySqlConnection, query_scalar};
use zklock_testkit::{Folder, MariaDb, MySql, Postgres, Redis};

use crate::{bench::Bench, contestant::Contestant};

/// A lock store that `--store` can select.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Store {
    Memory,
    Zookeeper,
    Postgres,
    Mariadb,
    Mysql,
    Sqlite,
    Redis,
}

/// An empty store. Dropping this value stops the server that was started for the store.
pub(super) struct Started {
    pub(super) url: String,
    /// The process id of the server, if the store is a database server or Redis.
    pub(super) process: Option<u32>,
    _server: Box<dyn Any>,
}

impl Store {
    pub(crate) const DATABASES: [Self; 4] = [Self::Postgres, Self::Mariadb, Self::Mysql, Self::Sqlite];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Zookeeper => "ZooKeeper",
            Self::Postgres => "PostgreSQL",
            Self::Mariadb => "MariaDB",
            Self::Mysql => "MySQL",
            Self::Sqlite => "SQLite",
            Self::Redis => "Redis",
        }
    }

    /// Starts the store. Returns `None` for MySQL if it is not installed, because Debian does not
    /// package it.
    pub(super) async fn start(self, bench: &Bench<'_>) -> anyhow::Result<Option<Started>> {
        let fsync = bench.setup.fsync;
        let mut process = None;
        let (url, server): (String, Box<dyn Any>) = match self {
            Self::Memory => ("memory:".to_owned(), Box::new(())),
            Self::Zookeeper => {
                (format!("zk://{}", bench.servers.chroot(Contestant::Zklock).await?), Box::new(()))
            }
            Self::Postgres => {
                let server = Postgres::builder().fsync(fsync).start().await?;
                process = server.process_id();
                (server.create_database("shop").await?, Box::new(server))
            }
            Self::Mariadb => {
                let server = MariaDb::builder().fsync(fsync).start().await?;
                process = server.process_id();
                (server.create_database("shop").await?, Box::new(server))
            }
            Self::Mysql => {
                let Some(server) = MySql::start().await? else {
                    eprintln!("MySQL is skipped because it is not installed (set MYSQL_BIN)");
                    return Ok(None);
                };
                // Use sqlx, because some packages of the server do not include the `mysql` client.
                let mut connection = MySqlConnection::connect(&server.url()).await?;
                connection.execute("CREATE DATABASE shop").await?;
                if fsync {
                    connection.execute("SET GLOBAL innodb_flush_log_at_trx_commit = 1").await?;
                }
                let pid_file: String = query_scalar("SELECT @@pid_file").fetch_one(&mut connection).await?;
                process = fs::read_to_string(pid_file).ok().and_then(|id| id.trim().parse().ok());
                (format!("{}shop", server.url().trim_end_matches("mysql")), Box::new(server))
            }
            Self::Sqlite => {
                let folder = Folder::create("shop")?;
                let file = folder.path().join("shop.db");
                File::create(&file)?;
                (format!("sqlite:{}", file.display()), Box::new(folder))
            }
            Self::Redis => {
                let server = Redis::start(&[]).await?;
                server.backdate(&server.url())?;
                let info = server.command("INFO server")?;
                process = info.lines().find_map(|line| line.strip_prefix("process_id:")?.parse().ok());
                (server.url(), Box::new(server))
            }
        };
        Ok(Some(Started { url, process, _server: server }))
    }
}
