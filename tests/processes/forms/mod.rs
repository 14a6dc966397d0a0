//! Multi-process tests of locks stored in the service's own database, in both forms: transaction
//! locks and queue entries.

#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

use std::env;

use crate::{roles::DATABASE, support::Outcome};

pub(crate) async fn child() -> Outcome {
    let url = env::var(DATABASE)?;
    match url.split(':').next() {
        Some("mysql") => mariadb::counter::child(&url).await,
        Some("sqlite") => sqlite::counter::child(&url).await,
        _ => postgres::counter::child(&url).await,
    }
}

#[path = "."]
mod postgres {
    use zklock_testkit::{Postgres as Server, Shutdown};

    use super::Outcome;

    pub(super) mod counter;
    mod counting;
    mod dying;
    mod restarting;

    type Database = sqlx::Postgres;

    /// Returns the URL of a new database, and a value that must be kept alive while the database is
    /// in use.
    async fn create() -> Outcome<(String, impl Sized)> {
        Ok((Server::shared().await?.create_database("forms").await?, ()))
    }

    async fn restart(server: &Server, round: usize) -> Outcome {
        Ok(server.restart_after([Shutdown::Immediate, Shutdown::Fast][round % 2]).await?)
    }
}

#[path = "."]
mod mariadb {
    use zklock_testkit::MariaDb as Server;

    use super::Outcome;

    pub(super) mod counter;
    mod counting;
    mod dying;
    mod restarting;

    type Database = sqlx::MySql;

    async fn create() -> Outcome<(String, impl Sized)> {
        Ok((Server::shared().await?.create_database("forms").await?, ()))
    }

    async fn restart(server: &Server, _round: usize) -> Outcome {
        Ok(server.restart().await?)
    }
}

/// SQLite runs only the counting tests. It has no server that could restart or end a stopped
/// process's transaction.
#[path = "."]
mod sqlite {
    use sqlx::Connection as _;

    use super::Outcome;

    pub(super) mod counter;
    mod counting;

    type Database = sqlx::Sqlite;

    async fn create() -> Outcome<(String, impl Sized)> {
        let folder = zklock_testkit::Folder::create("forms")?;
        let url = format!("sqlite:{}?mode=rwc", folder.path().join("shop.db").display());
        let mut connection = sqlx::SqliteConnection::connect(&url).await?;
        sqlx::query("PRAGMA journal_mode = WAL").execute(&mut connection).await?;
        connection.close().await?;
        Ok((url, folder))
    }
}
