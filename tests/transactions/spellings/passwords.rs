//! Ordinary traffic on servers that ask for a password. Such a login takes longer, and yields to the runtime.

use anyhow::{Context as _, Result};
use futures_util::future::try_join_all;
use tokio::task::LocalSet;

use crate::{
    request::Request,
    servers::Addresses,
    service::Pools,
    site::Site,
    table::{Database, SPELLINGS, Store},
};

#[tokio::test]
async fn every_spelling_works_with_a_password_on_postgres() -> Result<()> {
    LocalSet::new().run_until(send_traffic(Database::Postgres)).await
}

#[tokio::test]
async fn every_spelling_works_with_a_password_on_mariadb() -> Result<()> {
    LocalSet::new().run_until(send_traffic(Database::MariaDb)).await
}

/// The callers fill both pools, so zklock must log in by itself whenever it needs a second connection.
async fn send_traffic(database: Database) -> Result<()> {
    let mut addresses = Addresses::create(database, Store::Database).await?;
    addresses.use_passwords().await?;
    let site = Site::open(&addresses, Pools::of(2)).await?;
    for (spelling, name) in SPELLINGS {
        if spelling.is_in_application() && database != Database::Postgres {
            continue;
        }
        let order = site.known_order().await?;
        let requests = (0..6).map(|caller| site.send(caller, spelling, Request::new([order])));
        try_join_all(requests).await.context(name)?;
        site.expect_entries(order, 7).await.context(name)?;
    }
    site.close().await
}
