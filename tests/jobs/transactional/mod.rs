//! A transactional job commits each period once, and is repeated while that is safe.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

mod every_store;
mod interruptions;
mod signatures;

use std::time::Duration;

use jiff::Timestamp;
use zklock::{
    Database, Locks, TestClock,
    sqlx::{self, AssertSqlSafe, Executor, FromRow, Pool},
};
use zklock_fixtures::{Outcome, with_long_limits};

const LEDGER: &str = "CREATE TABLE ledger (entry VARCHAR(100) NOT NULL)";

/// Returns locks with a new store, whose clock shows `time`.
async fn store_at<DB: Database>(time: &str, pool: &Pool<DB>) -> Outcome<(Locks, TestClock)> {
    let clock = TestClock::new();
    let locks = with_long_limits("memory:").pool(pool.clone()).test_clock(&clock).await?;
    clock.advance(Duration::try_from(time.parse::<Timestamp>()?.as_duration())?);
    Ok((locks, clock))
}

fn insert(entry: &str) -> sqlx::RawSql {
    sqlx::raw_sql(AssertSqlSafe(format!("INSERT INTO ledger VALUES ('{entry}')")))
}

/// Returns the sorted entries of the ledger.
async fn entries<DB: Database>(pool: &Pool<DB>) -> Outcome<Vec<String>>
where
    for<'c> &'c mut DB::Connection: Executor<'c, Database = DB>,
    for<'r> (String,): FromRow<'r, DB::Row>,
{
    let rows = sqlx::raw_sql("SELECT entry FROM ledger ORDER BY entry").fetch_all(pool).await?;
    rows.iter().map(|row| Ok(<(String,)>::from_row(row)?.0)).collect()
}

#[path = "."]
mod mariadb {
    use zklock_fixtures::empty::mariadb as create;

    mod periods;
    mod separate;

    type Db = sqlx::MySql;
    type Connection = sqlx::MySqlConnection;
}

#[path = "."]
mod postgres {
    use zklock_fixtures::empty::postgres as create;

    mod periods;
    mod separate;

    type Db = sqlx::Postgres;
    type Connection = sqlx::PgConnection;
}

#[path = "."]
mod sqlite {
    use zklock_fixtures::empty::sqlite as create;

    mod periods;

    type Db = sqlx::Sqlite;
    type Connection = sqlx::SqliteConnection;
}
