//! The recipe for a migration, after an instance that was killed or has vanished.

#[path = "../../examples/recipes/diesel/migration.rs"]
mod recipe;

use std::{env, thread, time::Duration};

use diesel::{connection::SimpleConnection, dsl::sql, prelude::*, sql_types::BigInt};
use zklock::blocking::wait;
use zklock_fixtures::{Outcome, PATIENCE, SOON, World, child::Child, empty, until};

/// Converts euros to cents, unless that has been done. The test's advisory lock makes the statement slow.
const SCRIPT: &str = "DO $$ BEGIN IF (SELECT version FROM prices) = 1 THEN \
    UPDATE prices SET amount = amount * 100, version = 2; PERFORM pg_advisory_xact_lock(1); END IF; END $$";

const WAITERS: &str = "(SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
    AND pid <> pg_backend_pid() AND (wait_event_type = 'Lock' OR query LIKE '%pg_try_advisory_lock%'))";

const SLOW_STATEMENTS: &str =
    "(SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory')";

#[test]
fn a_killed_migration_is_not_applied_again() -> Outcome {
    // SQLite frees the locks of a dead process at once.
    let (store, (url, _)) = (wait(World::sqlite())?, wait(empty::postgres())?);
    let db = &mut PgConnection::establish(&url)?;
    db.batch_execute(
        "CREATE TABLE prices AS SELECT 5::bigint AS amount, 1 AS version; SELECT pg_advisory_lock(1)",
    )?;
    let first = Child::start("migrate", &[("LOCKS", &store.url()), ("DATABASE", &url)])?;
    wait(until("the slow statement", async || number(db, SLOW_STATEMENTS) == 1))?;
    drop(first);

    let locks = wait(store.locks())?;
    let second = thread::spawn(move || wait(locks.scope(async { migrate(&url) })));
    wait(until("the second instance", async || number(db, WAITERS) == 2))?;
    db.batch_execute("SELECT pg_advisory_unlock(1)")?;
    second.join().unwrap()?;
    assert_eq!(number(db, "(SELECT amount FROM prices)"), 500);
    Ok(())
}

#[test]
fn a_migration_gives_up_behind_a_vanished_host_until_its_connection_is_ended() -> Outcome {
    let (url, _) = wait(empty::postgres())?;
    let locks = zklock::Locks::memory();
    let create =
        |patience| wait(locks.scope(async { recipe::migrate(&url, "CREATE TABLE prices ()", patience) }));
    let mut vanished = PgConnection::establish(&url)?;
    vanished.batch_execute("SELECT pg_advisory_lock(7001)")?;

    let error = create(Duration::from_millis(100)).unwrap_err();
    assert!(error.to_string().contains("advisory lock 7001"), "{error}");

    let remedy = include_str!("../../examples/recipes/diesel/end_abandoned_migration.sql");
    PgConnection::establish(&url)?.batch_execute(remedy)?;
    Ok(create(PATIENCE)?)
}

/// The first instance, which the test kills during its migration.
pub(crate) fn child() -> Outcome {
    let builder = zklock::Locks::builder(&env::var("LOCKS")?).connect_timeout(SOON).session_timeout(SOON);
    let locks = wait(builder.default_wait(3 * PATIENCE))?;
    locks.install();
    Ok(migrate(&env::var("DATABASE")?)?)
}

fn migrate(url: &str) -> anyhow::Result<()> {
    recipe::migrate(url, SCRIPT, PATIENCE)
}

fn number(db: &mut PgConnection, query: &str) -> i64 {
    diesel::select(sql::<BigInt>(query)).get_result(db).unwrap()
}
