//! A database with a counter and the locks, and the `Locks` of two processes.

use std::time::Duration;

use zklock::{Error, FencingToken, Lock, Locks, LocksBuilder};
use zklock_fixtures::{
    TryUntilAnswered as _,
    libraries::{Library, Tx},
};
use zklock_testkit::{Postgres, Proxy, wait_until};

pub(crate) const LONG: Duration = Duration::from_mins(5);

pub(crate) struct World {
    pub(crate) library: Library,
    pub(crate) server: &'static Postgres,
    pub(crate) url: String,
    /// These `Locks` have no pool, like those of a service that does not use sqlx 0.9.
    pub(crate) ours: Locks,
    pub(crate) theirs: Locks,
}

impl World {
    /// Returns a world in which both processes have made a call.
    pub(crate) async fn new(library: Library) -> Self {
        let world = Self::unused(library).await;
        let mut tx = world.begin().await;
        for locks in [&world.ours, &world.theirs] {
            lock(locks, "/a", &mut tx).await;
            tx.commit().await;
        }
        world
    }

    pub(crate) async fn unused(library: Library) -> Self {
        let server = Postgres::shared().await.unwrap();
        let url = server.create_database("until_commit").await.unwrap();
        server.sql(&url, "CREATE TABLE counter AS SELECT 0::int8 AS n").await.unwrap();
        let ours = builder(&url).identity("ours").connect().await.unwrap();
        let theirs = builder(&url).identity("theirs").connect().await.unwrap();
        Self { library, server, url, ours, theirs }
    }

    pub(crate) async fn begin(&self) -> Tx {
        self.library.begin(&self.url).await
    }

    pub(crate) async fn begin_behind_proxy(&self) -> (Proxy, Tx) {
        let proxy = Proxy::start(format!("127.0.0.1:{}", self.server.port().unwrap())).await.unwrap();
        let tx = self.library.begin(&proxy.url(&self.url)).await;
        (proxy, tx)
    }

    pub(crate) async fn sql(&self, sql: &str) -> String {
        self.server.sql(&self.url, sql).await.unwrap()
    }

    /// Returns whether a plain `Guard` of the other process finds `path` taken.
    pub(crate) async fn is_taken(&self, path: &str) -> bool {
        self.theirs.mutex(path).try_until_answered().await.unwrap().is_none()
    }

    /// Waits until the queue of `path` has `count` entries, apart from a transaction lock.
    pub(crate) async fn queued(&self, path: &str, count: usize) {
        let has_entries = async || {
            let entries = self.ours.inspect(path).await;
            entries.is_ok_and(|all| all.iter().filter(|entry| entry.name != "transaction").count() == count)
        };
        wait_until(LONG, "the queue has its entries", has_entries).await.unwrap();
    }
}

pub(crate) fn builder(address: &str) -> LocksBuilder {
    Locks::builder(address).default_timeout(LONG).default_wait(LONG / 2)
}

pub(crate) async fn lock(locks: &Locks, path: &str, tx: &mut Tx) -> FencingToken {
    locks.mutex(path).until_commit(tx).await.unwrap()
}

/// Tries to get `lock`, and repeats the try if the store is too slow to answer.
pub(crate) async fn try_lock(lock: Lock, tx: &mut Tx) -> Option<FencingToken> {
    loop {
        match lock.clone().try_until_commit(tx).await {
            Err(Error::Unavailable { .. }) => {}
            token => return token.unwrap(),
        }
    }
}
