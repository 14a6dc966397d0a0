//! Tests of a job with `once_per` in three processes.
//!
//! `instance` is the child process, `fleet` controls three of them, and `history` checks their runs
//! and results against the two rules that hold under every fault. The tests are in `process_faults`,
//! `outages` and `failovers`. `scheduled` has processes that call their job through `Locks::schedule`, and
//! `transactional` does the same for a job with a transaction.

/// Defines a test with the given attributes for each case, on every store that has a server.
macro_rules! on_every_server {
    ($($(#[$attribute:meta])* $case:ident)+) => {
        on_every_server! { @store zookeeper: ZooKeeper, $($(#[$attribute])* $case)+ }
        on_every_server! { @store postgres: Postgres, $($(#[$attribute])* $case)+ }
        on_every_server! { @store mariadb: MariaDb, $($(#[$attribute])* $case)+ }
        on_every_server! { @store redis: Redis, $($(#[$attribute])* $case)+ }
    };
    (@store $module:ident: $store:ident, $($(#[$attribute:meta])* $case:ident)+) => {
        mod $module {
            $(#[tokio::test(flavor = "multi_thread")]
            $(#[$attribute])*
            async fn $case() -> zklock_fixtures::Outcome {
                super::$case(&zklock_fixtures::shared_store::Store::$store.create("jobs").await?.url).await
            })+
        }
    };
}

mod failovers;
mod fleet;
mod history;
mod instance;
mod outages;
mod process_faults;
pub(crate) mod scheduled;
pub(crate) mod transactional;

pub(crate) use self::instance::child;
