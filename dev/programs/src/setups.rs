//! The combinations of database, store and settings on which programs run, and their servers.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, Result};
use zklock_testkit::{Folder, MariaDb, MySql, Postgres, Redis, ZooKeeper};

use crate::language::Isolation::{self, ReadCommitted, RepeatableRead};

/// How long InnoDB waits for a locked row. The servers accept no shorter limit.
pub(crate) const LOCK_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) static SETUPS: [Setup; 17] = [
    Setup::new("postgres", Database::Postgres, Store::Database),
    Setup::new("postgres-cuts", Database::Postgres, Store::Database).behind_proxy(),
    Setup::new("postgres-redis-cuts", Database::Postgres, Store::Redis).behind_proxy(),
    Setup::new("postgres-repeatable-read", Database::Postgres, Store::Memory).at(RepeatableRead),
    Setup::new("postgres-zookeeper", Database::Postgres, Store::ZooKeeper),
    Setup::new("mariadb", Database::MariaDb, Store::Database),
    Setup::new("mariadb-cuts", Database::MariaDb, Store::Database).at(ReadCommitted).behind_proxy(),
    Setup::new("mariadb-zookeeper", Database::MariaDb, Store::ZooKeeper),
    Setup::new("mariadb-myisam", Database::MariaDbWithMyIsam, Store::Memory).at(ReadCommitted),
    Setup::new("mariadb-myisam-cuts", Database::MariaDbWithMyIsam, Store::ZooKeeper).behind_proxy(),
    Setup::new("mariadb-rollback-on-timeout", Database::MariaDbWithRollbackOnTimeout, Store::Memory)
        .at(ReadCommitted),
    Setup::new("mariadb-snapshot-isolation", Database::MariaDbWithSnapshotIsolation, Store::Redis),
    Setup::new("galera", Database::Galera, Store::Memory).at(ReadCommitted),
    Setup::new("galera-cuts", Database::Galera, Store::Redis).behind_proxy(),
    Setup::new("sqlite", Database::Sqlite, Store::Database),
    Setup::new("mysql", Database::MySql, Store::Database),
    Setup::new("mysql-cuts", Database::MySql, Store::Memory).at(ReadCommitted).behind_proxy(),
];

#[derive(Debug)]
pub(crate) struct Setup {
    pub(crate) name: &'static str,
    database: Database,
    store: Store,
    /// The isolation level of the pools, or `None` for the server's default.
    pub(crate) isolation: Option<Isolation>,
    /// Whether each instance reaches the database through a proxy that can cut its connections.
    pub(crate) has_proxy: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Database {
    Postgres,
    MariaDb,
    /// A non-transactional table changes zklock's answers for the whole server, so only this server has one.
    MariaDbWithMyIsam,
    MariaDbWithRollbackOnTimeout,
    MariaDbWithSnapshotIsolation,
    Galera,
    MySql,
    Sqlite,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Store {
    Database,
    Memory,
    Redis,
    ZooKeeper,
}

/// The driver of sqlx that a setup uses.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Dialect {
    Postgres,
    MySql,
    Sqlite,
}

impl Setup {
    const fn new(name: &'static str, database: Database, store: Store) -> Self {
        Self { name, database, store, isolation: None, has_proxy: false }
    }

    const fn at(self, isolation: Isolation) -> Self {
        Self { isolation: Some(isolation), ..self }
    }

    const fn behind_proxy(self) -> Self {
        Self { has_proxy: true, ..self }
    }

    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        SETUPS.iter().find(|setup| setup.name == name)
    }

    pub(crate) fn dialect(&self) -> Dialect {
        match self.database {
            Database::Postgres => Dialect::Postgres,
            Database::Sqlite => Dialect::Sqlite,
            _ => Dialect::MySql,
        }
    }

    pub(crate) fn has_myisam_table(&self) -> bool {
        self.database == Database::MariaDbWithMyIsam
    }

    pub(crate) fn is_galera(&self) -> bool {
        self.database == Database::Galera
    }

    /// Returns the level of a transaction that sets none.
    pub(crate) fn default_level(&self) -> Isolation {
        self.isolation.unwrap_or(if self.dialect() == Dialect::MySql {
            RepeatableRead
        } else {
            ReadCommitted
        })
    }

    /// Returns `true` if the application's transactions can hold locks.
    pub(crate) fn has_takeover(&self) -> bool {
        self.database == Database::Postgres && self.store == Store::Database
    }

    /// Returns `true` if one path can have both fair and unfair locks.
    pub(crate) fn mixes_fair_and_unfair(&self) -> bool {
        matches!(self.store, Store::Database | Store::Redis)
    }

    pub(crate) fn has_locks_in_memory(&self) -> bool {
        self.store == Store::Memory
    }

    /// Returns `true` if the setup needs MySQL, which Debian does not package.
    pub(crate) fn needs_mysql(&self) -> bool {
        self.database == Database::MySql
    }
}

/// The running servers of one setup. They end when this value is dropped.
pub(crate) struct Servers {
    pub(crate) setup: &'static Setup,
    database: DatabaseServer,
    store: Option<StoreServer>,
    databases: Cell<u32>,
}

enum DatabaseServer {
    Postgres(Postgres),
    MariaDb(MariaDb),
    MySql(MySql),
    Sqlite(Folder),
}

enum StoreServer {
    Redis(Redis),
    ZooKeeper(ZooKeeper),
}

impl Servers {
    pub(crate) async fn start(setup: &'static Setup) -> Result<Self> {
        let database = start_database(setup.database).await?;
        let store = match setup.store {
            Store::Database | Store::Memory => None,
            Store::Redis => Some(StoreServer::Redis(Redis::start(&[]).await?)),
            Store::ZooKeeper => Some(StoreServer::ZooKeeper(ZooKeeper::start().await?)),
        };
        Ok(Self { setup, database, store, databases: Cell::new(0) })
    }

    /// Creates an empty database, and returns its URL.
    pub(crate) async fn create_database(&self) -> Result<String> {
        let name = format!("shop{}", self.databases.replace(self.databases.get() + 1));
        Ok(match &self.database {
            DatabaseServer::Postgres(server) => server.create_database(&name).await?,
            DatabaseServer::MariaDb(server) => server.create_database(&name).await?,
            DatabaseServer::MySql(server) => server.create_database(&name).await?,
            DatabaseServer::Sqlite(folder) => {
                format!("sqlite:{}?mode=rwc", folder.path().join(format!("{name}.db")).display())
            }
        })
    }

    /// Returns the address of an empty store, or `None` if the database stores the locks.
    pub(crate) async fn create_store(&self) -> Result<Option<String>> {
        Ok(match &self.store {
            Some(StoreServer::Redis(redis)) => {
                let url = redis.new_database();
                redis.backdate(&url)?;
                Some(url)
            }
            Some(StoreServer::ZooKeeper(zookeeper)) => Some(zookeeper.chroot("shop").await?.url()),
            None => self.setup.has_locks_in_memory().then(|| "memory:".to_owned()),
        })
    }
}

async fn start_database(database: Database) -> Result<DatabaseServer> {
    const CONNECTIONS: u32 = 800;

    let seconds = LOCK_WAIT_TIMEOUT.as_secs();
    let mariadb = MariaDb::builder()
        .max_connections(CONNECTIONS)
        .option(format!("--innodb-lock-wait-timeout={seconds}"));
    let mariadb = match database {
        Database::MariaDb | Database::MariaDbWithMyIsam => mariadb,
        Database::MariaDbWithRollbackOnTimeout => mariadb.option("--innodb-rollback-on-timeout"),
        Database::MariaDbWithSnapshotIsolation => mariadb.option("--innodb-snapshot-isolation=ON"),
        Database::Galera => mariadb.galera(),
        Database::Postgres => {
            let builder = Postgres::builder().max_connections(CONNECTIONS);
            let builder = builder.setting("deadlock_timeout", "50ms").setting("autovacuum", "on");
            return Ok(DatabaseServer::Postgres(builder.start().await?));
        }
        Database::MySql => {
            let server =
                MySql::start().await?.context("MySQL is missing; set MYSQL_BIN to the folder of `mysqld`")?;
            let settings =
                format!("SET GLOBAL max_connections = {CONNECTIONS}, innodb_lock_wait_timeout = {seconds}");
            server.sql(&server.url(), &settings).await?;
            return Ok(DatabaseServer::MySql(server));
        }
        Database::Sqlite => return Ok(DatabaseServer::Sqlite(Folder::create("programs")?)),
    };
    Ok(DatabaseServer::MariaDb(mariadb.start().await?))
}
