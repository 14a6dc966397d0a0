//! Runs each linked release since 5800c38 side by side with today's code on every store.
//!
//! `cases` has the checks, `service` adapts all versions to one trait, and this file runs each
//! check on each store, with each release and today's code in both roles. `dumps` runs the check
//! of stored data without linking the release.

mod cases;
mod dumps;
mod service;

use zklock_testkit::{Folder, Redis};

use crate::support::{Outcome, chroot, mariadb, postgres, sqlite};

/// An empty lock store and an empty database for one test.
struct Site {
    locks: String,
    database: String,
    /// Whether zklock creates its own tables.
    migrate: bool,
    /// Whether the first service of a case runs on the tables of the other version. It then lacks
    /// its function on PostgreSQL, and may take every lock through the queue.
    first_lacks_function: bool,
    /// Keeps a chroot, a server or a folder alive until the test ends.
    resource: Box<dyn std::any::Any>,
}

impl Site {
    fn new(locks: String, database: String, resource: impl std::any::Any) -> Self {
        Self { locks, database, migrate: true, first_lacks_function: false, resource: Box::new(resource) }
    }

    async fn zookeeper() -> Outcome<Self> {
        let chroot = chroot().await?;
        Ok(Self::new(chroot.url(), postgres().await?, chroot))
    }

    async fn redis() -> Outcome<Self> {
        let server = Redis::shared().await?;
        let url = server.new_database();
        // A server that has just started would grant nothing for most of a session timeout.
        server.backdate(&url)?;
        Ok(Self::new(url, postgres().await?, ()))
    }

    async fn postgres() -> Outcome<Self> {
        let url = postgres().await?;
        Ok(Self::new(url.clone(), url, ()))
    }

    async fn mariadb() -> Outcome<Self> {
        let url = mariadb().await?;
        Ok(Self::new(url.clone(), url, ()))
    }

    async fn sqlite() -> Outcome<Self> {
        let folder = Folder::create("released")?;
        let url = sqlite(&folder);
        Ok(Self::new(url.clone(), url, folder))
    }

    /// Returns the URL of the database that contains the lock tables, if the store has any.
    fn lock_database(&self) -> Option<String> {
        (self.locks == self.database).then(|| self.database.replace("data.db?", "data.db-locks?"))
    }

    /// Returns whether a transaction of the first service can take a lock without a queue entry.
    fn has_transaction_locks(&self) -> bool {
        let must_queue = self.first_lacks_function && self.locks.starts_with("postgres");
        self.locks == self.database && !self.locks.starts_with("sqlite:") && !must_queue
    }
}

/// Defines one test for each case. `$service` names the database of the transactions. If `$by_hand` is
/// true, each case also runs on tables that an operator has created.
macro_rules! cases {
    ($store:ident, $service:ident, by_hand: $by_hand:expr, $($test:ident => $case:ident),*) => {$(
        #[tokio::test]
        async fn $test() -> Outcome {
            // The version that connects first creates the tables or nodes.
            timeout(SOON, cases::$case::<old::$service, new::$service>(&Site::$store().await?)).await??;
            timeout(SOON, cases::$case::<new::$service, old::$service>(&Site::$store().await?)).await??;
            if !$by_hand {
                return Ok(());
            }

            // An operator has created the tables from the SQL of the release, and zklock must not change them.
            // That SQL has no function, without which 16cb9a2 and later use the queue on PostgreSQL.
            let site = Site { migrate: false, first_lacks_function: true, ..Site::$store().await? };
            old::$service::create_tables(&site).await?;
            timeout(SOON, cases::$case::<old::$service, new::$service>(&site)).await??;
            let site = Site { migrate: false, first_lacks_function: true, ..Site::$store().await? };
            old::$service::create_tables(&site).await?;
            timeout(SOON, cases::$case::<new::$service, old::$service>(&site)).await??;

            // An operator has created the tables from today's SQL, and the release must work with them.
            let site = Site { migrate: false, first_lacks_function: true, ..Site::$store().await? };
            new::$service::create_tables(&site).await?;
            timeout(SOON, cases::$case::<old::$service, new::$service>(&site)).await?
        }
    )*};
}

/// Defines the tests of one release on one store.
macro_rules! release {
    ($release:ident, $zklock:ident, $store:ident, $service:ident) => {
        mod $release {
            use tokio::time::timeout;

            use crate::{
                every_store::{Site, cases, service::FullService as _},
                support::{Outcome, SOON},
                versions::{new, $release as old},
            };

            cases!(
                $store, $service, by_hand: true,
                g14_stored_data_is_taken_over_by_the_other_version => stored_data_is_taken_over,
                g01_transactions_exclude_the_other_version => transactions_exclude
            );
            // Tables that an operator has created lack only the function, which queue locks do not use.
            cases!(
                $store, $service, by_hand: cfg!(feature = "all-releases"),
                g01_queue_locks_exclude_the_other_version => queue_locks_exclude,
                g01_readers_and_permits_are_shared_with_the_other_version => shared_locks_are_shared
            );
        }
    };
}

/// Defines the tests of one store. `$counter` is the service that the counting processes use.
macro_rules! store {
    ($store:ident, $service:ident, $counter:ident) => {
        mod $store {
            use super::{Site, cases};
            use crate::{support::Outcome, versions::new};

            linked_releases!(release, $store, $service);

            #[tokio::test]
            async fn g01_old_and_new_processes_count_exactly() -> Outcome {
                cases::processes_count_exactly::<new::$counter>(&Site::$store().await?).await
            }
        }
    };
}

store!(zookeeper, OnPostgres, OnPostgres);
store!(redis, OnPostgres, OnPostgres);
store!(postgres, OnPostgres, OnPostgres);
store!(mariadb, OnMariaDb, OnMariaDb);
store!(sqlite, OnSqlite, OnPostgres);
