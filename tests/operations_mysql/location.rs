//! The locks are stored in the database that the pool's `after_connect` hook selects.

use anyhow::{Context, Result};
use zklock::Locks;

use crate::{database, pool_with, sql};

/// Logs in to the database at `login`, and switches to the one at `data` in the pool's hook.
async fn switching(login: &str, data: &str) -> Result<Locks> {
    let name = data.rsplit('/').next().context("no database")?;
    Ok(Locks::database(pool_with(login, &format!("USE {name}")).await?).default_timeout(None).await?)
}

#[tokio::test]
async fn g01_new_tables_are_created_in_the_database_of_the_hook() -> Result<()> {
    let (login, data) = (database().await?, database().await?);
    let locks = switching(&login, &data).await?;
    let _guard = locks.mutex("/a").acquire().await?;
    assert_eq!(sql(&data, "SELECT path FROM zklock_line").await?, "/a");
    assert_eq!(sql(&login, "SHOW TABLES").await?, "");
    Ok(())
}

#[tokio::test]
async fn g01_tables_in_the_login_database_stay_in_use() -> Result<()> {
    let (login, data) = (database().await?, database().await?);
    Locks::connect(&login).await?.close().await;
    let locks = switching(&login, &data).await?;
    let _guard = locks.mutex("/a").acquire().await?;
    assert_eq!(sql(&login, "SELECT path FROM zklock_line").await?, "/a");
    assert_eq!(sql(&data, "SHOW TABLES").await?, "");
    Ok(())
}
