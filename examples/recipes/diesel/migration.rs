//! A migration that every instance runs at startup. `wait` must outlast the migration of another instance.
//!
//! A killed client's statement keeps running after its lock is free, so the next instance could apply the migration a
//! second time. The advisory lock prevents that, because it lasts until the server closes `db`. Use a number that
//! nothing else locks, and connect without a pool or a pooler. On MariaDB and MySQL, use `GET_LOCK`.
//!
//! The server can keep the connection of a vanished host for hours, so the loop fails after `patience`. Once you know
//! that the host is gone, run `end_abandoned_migration.sql`.

use std::{thread::sleep, time::Duration};

use diesel::{connection::SimpleConnection, dsl::sql, prelude::*, sql_types::Bool};
use zklock::zk_lock;

#[zk_lock(path = "/migrations", timeout = "none", wait = "15m", blocking)]
pub(crate) fn migrate(url: &str, script: &str, patience: Duration) -> anyhow::Result<()> {
    let db = &mut PgConnection::establish(url)?;
    let start = std::time::Instant::now();
    while !diesel::select(sql::<Bool>("pg_try_advisory_lock(7001)")).get_result::<bool>(db)? {
        anyhow::ensure!(start.elapsed() < patience, "an earlier migration still holds advisory lock 7001");
        eprintln!("waiting for advisory lock 7001");
        sleep(Duration::from_secs(1));
    }
    // With diesel_migrations, write this instead:
    // db.run_pending_migrations(MIGRATIONS).map_err(anyhow::Error::from_boxed)?;
    db.batch_execute(script)?;
    Ok(())
}
