//! The stores that several processes can share.

#![allow(dead_code, unused_macros, reason = "each executable uses only some of these helpers")]

use zklock_fixtures::Outcome;
use zklock_testkit::{Chroot, Folder, MariaDb, Postgres, Redis, ZooKeeper};

/// The store in which a test keeps its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Store {
    ZooKeeper,
    /// The same database that the processes write their data to.
    Postgres,
    /// A separate database. The data stays in PostgreSQL.
    MariaDb,
    /// A lock file. The data stays in PostgreSQL.
    Sqlite,
    Redis,
}

/// A new database and a new lock store for one test.
#[derive(Debug)]
pub(crate) struct Storage {
    pub(crate) database: String,
    /// The URL of the lock store.
    pub(crate) url: String,
    pub(crate) chroot: Option<Chroot>,
    _folder: Option<Folder>,
}

impl Store {
    pub(crate) async fn create(self, name: &str) -> Outcome<Storage> {
        let database = Postgres::shared().await?.create_database(name).await?;
        let (url, chroot, folder) = match self {
            Self::ZooKeeper => {
                let chroot = ZooKeeper::shared().await?.chroot(name).await?;
                (chroot.url(), Some(chroot), None)
            }
            Self::Postgres => (database.clone(), None, None),
            Self::MariaDb => (MariaDb::shared().await?.create_database(name).await?, None, None),
            Self::Redis => {
                let server = Redis::shared().await?;
                let url = server.new_database();
                server.backdate(&url)?;
                (url, None, None)
            }
            Self::Sqlite => {
                let folder = Folder::create(name)?;
                (format!("sqlite:{}", folder.path().join("shop.db").display()), None, Some(folder))
            }
        };
        Ok(Storage { database, url, chroot, _folder: folder })
    }
}

/// Defines a test for each case on every store that processes can share. A case is a function that
/// takes a `Store`.
macro_rules! on_every_shared_store {
    ($($case:ident)+) => {
        on_every_shared_store! { zookeeper: ZooKeeper, $($case)+ }
        on_every_shared_store! { postgres: Postgres, $($case)+ }
        on_every_shared_store! { mariadb: MariaDb, $($case)+ }
        on_every_shared_store! { redis: Redis, $($case)+ }
        on_every_shared_store! { sqlite: Sqlite, $($case)+ }
    };
    ($module:ident: $store:ident, $($case:ident)+) => {
        mod $module {
            $(#[tokio::test(flavor = "multi_thread")]
            async fn $case() -> zklock_fixtures::Outcome {
                super::$case(crate::store::Store::$store).await
            })+
        }
    };
}
