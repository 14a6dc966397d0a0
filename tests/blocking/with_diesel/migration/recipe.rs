//! The migration of `docs/guides/blocking.md`.

use std::{thread::sleep, time::Duration};

use diesel::{connection::SimpleConnection, dsl::sql, prelude::*, sql_types::Bool};
use zklock::zk_lock;

#[zk_lock(path = "/migrations", timeout = "none", wait = "15m", blocking)]
pub(crate) fn migrate(url: &str, script: &str) -> anyhow::Result<()> {
    let db = &mut PgConnection::establish(url)?;
    // The server may still be running a statement of an instance that was killed.
    while !diesel::select(sql::<Bool>("pg_try_advisory_lock(7001)")).get_result::<bool>(db)? {
        sleep(Duration::from_millis(200));
    }
    // With diesel_migrations, write this instead:
    // db.run_pending_migrations(MIGRATIONS).map_err(anyhow::Error::from_boxed)?;
    db.batch_execute(script)?;
    Ok(())
}
