//! Faults of processes whose locks are stored in the service's own database, in both forms: transaction
//! locks and queue entries.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

use std::env;

use zklock_fixtures::{
    Outcome,
    process::{DATABASE, MODE},
};

pub(crate) async fn child() -> Outcome {
    let url = env::var(DATABASE)?;
    let is_waiter = env::var(MODE)? == "waiter";
    match url.split(':').next() {
        Some("mysql") if is_waiter => mariadb::payer::child(&url).await,
        _ if is_waiter => postgres::payer::child(&url).await,
        Some("mysql") => mariadb::counter::child(&url).await,
        _ => postgres::counter::child(&url).await,
    }
}

/// The test of restarts is left out, because it starts a MariaDB server of its own.
#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_mariadb_tests_pass_on_mysql() -> Outcome {
    Ok(zklock_testkit::MySql::repeat("forms::mariadb::", &["::restarting::"]).await?)
}

#[path = "."]
mod postgres {
    use zklock_fixtures::{Outcome, empty::postgres as create};
    use zklock_testkit::{Postgres as Server, Shutdown};

    #[path = "../../../common/counter.rs"]
    pub(super) mod counter;
    mod dying;
    mod dying_waiters;
    #[path = "../../../common/payer.rs"]
    pub(super) mod payer;
    mod restarting;

    type Database = sqlx::Postgres;

    async fn restart(server: &Server, round: usize) -> Outcome {
        Ok(server.restart_after([Shutdown::Immediate, Shutdown::Fast][round % 2]).await?)
    }
}

#[path = "."]
mod mariadb {
    use zklock_fixtures::{Outcome, empty::mariadb as create};
    use zklock_testkit::MariaDb as Server;

    #[path = "../../../common/counter.rs"]
    pub(super) mod counter;
    mod dying;
    mod dying_waiters;
    #[path = "../../../common/payer.rs"]
    pub(super) mod payer;
    mod restarting;

    type Database = sqlx::MySql;

    async fn restart(server: &Server, _round: usize) -> Outcome {
        Ok(server.restart().await?)
    }
}
