use zklock_testkit::{Chroot, Folder, MariaDb, Postgres, Redis, ZooKeeper};

use crate::support::Outcome;

/// Where the locks of a test live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Store {
    ZooKeeper,
    /// The very database that the processes write to.
    Postgres,
    /// Another database.
    MariaDb,
    /// A file.
    Sqlite,
    Redis,
}

/// A database of its own for one test, and a place for its locks.
#[derive(Debug)]
pub(crate) struct Place {
    pub(crate) database: String,
    /// The address of the locks.
    pub(crate) url: String,
    pub(crate) chroot: Option<Chroot>,
    _folder: Option<Folder>,
}

impl Store {
    pub(crate) async fn place(self, name: &str) -> Outcome<Place> {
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
        Ok(Place { database, url, chroot, _folder: folder })
    }
}
