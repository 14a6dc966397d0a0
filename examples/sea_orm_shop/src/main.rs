//! Runs a few payments through the shop. The only argument is the URL of an empty database, and the
//! default is a temporary SQLite file. `lib.rs` has the service.
//!
//! ```sh
//! cargo run -p sea_orm_shop
//! ```

use std::sync::Arc;

use sea_orm::{Database, DatabaseConnection, DbBackend};
use sea_orm_shop::Shop;
use tokio::task::JoinSet;
use zklock::{
    LockDatabase, SeaOrmDatabase,
    sqlx::{MySql, Postgres, Sqlite},
};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let default_url = || format!("sqlite:{}?mode=rwc", folder.path().join("shop.db").display());
    let db = Database::connect(std::env::args().nth(1).unwrap_or_else(default_url)).await?;
    match db.get_database_backend() {
        DbBackend::Postgres => run::<Postgres>(db).await,
        DbBackend::MySql => run::<MySql>(db).await,
        _ => run::<Sqlite>(db).await,
    }
}

async fn run<DB: SeaOrmDatabase + LockDatabase>(db: DatabaseConnection) -> anyhow::Result<()> {
    let shop = Arc::new(Shop::<DB>::start(db.clone()).await?);
    shop.open_account(1, 1000).await?;
    println!("opened an account with 1000 cents");

    let mut requests = JoinSet::new();
    for _ in 0..4 {
        let shop = shop.clone();
        requests.spawn(async move { shop.pay(1, 300, "first order").await });
    }
    for balance in requests.join_all().await {
        println!("the first order costs 300 cents, which leaves {}", balance?);
    }

    if let Err(error) = shop.pay(1, 900, "second order").await {
        println!("the second order costs 900 cents, and is rolled back: {error}");
    }
    println!("the balance is {}", shop.balance(1).await?);
    shop.locks.close().await;
    // Windows cannot delete the temporary folder while the database is open.
    db.close().await?;
    Ok(())
}
