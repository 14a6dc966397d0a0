//! Runs the previous release beside today's code on every store.
//!
//! `cases` and `jobs` have the checks, `service` adapts both versions to one trait, and this file runs each
//! check on each store, with the versions in both roles. `dumps` runs the checks of stored data on the
//! committed dumps, and `notes` has the one check in which the versions cannot swap their roles.

mod cases;
mod dumps;
mod jobs;
mod notes;
mod service;

use tokio::{sync::OnceCell, time::timeout};
use zklock_testkit::{Folder, Redis};

use self::service::FullService as _;
use crate::{
    support::{Outcome, SOON, chroot, mariadb, postgres, sqlite},
    versions::{new, old},
};

/// An empty lock store and an empty database for one test.
struct Site {
    locks: String,
    database: String,
    /// Whether zklock creates its own tables and functions.
    migrate: bool,
    /// Keeps a chroot, a server or a folder alive until the test ends.
    resource: Box<dyn std::any::Any>,
}

impl Site {
    fn new(locks: String, database: String, resource: impl std::any::Any) -> Self {
        Self { locks, database, migrate: true, resource: Box::new(resource) }
    }

    async fn zookeeper() -> Outcome<Self> {
        let chroot = chroot().await?;
        Ok(Self::new(chroot.url(), postgres().await?, chroot))
    }

    async fn redis() -> Outcome<Self> {
        let server = shared_redis().await?;
        let url = server.new_database();
        // A server that has just started would grant nothing for most of a session timeout.
        server.backdate(&url)?;
        Ok(Self::new(url, postgres().await?, ()))
    }

    async fn redis_with_prefix() -> Outcome<Self> {
        let server = shared_redis().await?;
        let url = server.new_database();
        let (_, number) = url.rsplit_once('/').ok_or("the address has no database")?;
        server.backdate_keys(number, "shop:zklock:")?;

        let folder = Folder::create("released")?;
        Ok(Self::new(format!("{url}?prefix=shop"), sqlite(&folder), folder))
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
        // The tables that an operator has created come without the function of PostgreSQL.
        let must_queue = !self.migrate && self.locks.starts_with("postgres");
        self.locks == self.database && !self.locks.starts_with("sqlite:") && !must_queue
    }
}

/// Returns a server that keeps its data in a crash, as jobs require.
async fn shared_redis() -> Outcome<&'static Redis> {
    static SHARED: OnceCell<Redis> = OnceCell::const_new();
    Ok(SHARED.get_or_try_init(|| Redis::start(&["--appendonly", "yes"])).await?)
}

/// Defines one test for each case. `$service` names the database of the transactions. If `$by_hand` is
/// true, each case also runs on tables that an operator has created.
macro_rules! cases {
    ($store:ident, $service:ident, by_hand: $by_hand:expr, $($test:ident => $module:ident::$case:ident),*) => {$(
        #[tokio::test]
        async fn $test() -> Outcome {
            // The version that connects first creates the tables or nodes.
            timeout(SOON, $module::$case::<old::$service, new::$service>(&Site::$store().await?)).await??;
            timeout(SOON, $module::$case::<new::$service, old::$service>(&Site::$store().await?)).await??;
            if !$by_hand {
                return Ok(());
            }

            // An operator has created the tables from the SQL of the release, and zklock must not change them.
            let site = Site { migrate: false, ..Site::$store().await? };
            old::$service::create_tables(&site).await?;
            timeout(SOON, $module::$case::<old::$service, new::$service>(&site)).await??;
            let site = Site { migrate: false, ..Site::$store().await? };
            old::$service::create_tables(&site).await?;
            timeout(SOON, $module::$case::<new::$service, old::$service>(&site)).await??;

            // An operator has created the tables from today's SQL, and the release must work with them.
            let site = Site { migrate: false, ..Site::$store().await? };
            new::$service::create_tables(&site).await?;
            timeout(SOON, $module::$case::<old::$service, new::$service>(&site)).await?
        }
    )*};
}

/// Defines the tests of one store. `$counter` is the service that the counting processes use.
macro_rules! store {
    ($store:ident, $service:ident, $counter:ident) => {
        mod $store {
            use super::*;

            cases!(
                $store, $service, by_hand: true,
                g14_stored_data_is_taken_over_by_the_other_version => cases::stored_data_is_taken_over,
                g01_transactions_exclude_the_other_version => cases::transactions_exclude
            );
            cases!(
                $store, $service, by_hand: false,
                g01_queue_locks_exclude_the_other_version => cases::queue_locks_exclude,
                g01_readers_and_permits_are_shared_with_the_other_version => cases::shared_locks_are_shared,
                g02_a_stale_holder_is_fenced_by_the_other_version => cases::stale_holder_is_fenced,
                g09_waiters_of_both_versions_keep_their_order => cases::waiters_keep_their_order,
                g14_a_key_runs_once_across_the_versions => cases::keys_run_once,
                a_job_runs_once_across_the_versions => jobs::runs_once
            );

            #[tokio::test]
            async fn the_release_works_beside_deadlock_notes() -> Outcome {
                timeout(SOON, notes::do_not_disturb_the_release(&Site::$store().await?)).await?
            }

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
