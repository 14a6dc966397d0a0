//! Tests that locks in MariaDB and MySQL stay correct through what operators do to a
//! database: changing its defaults, restoring it, and restricting its users.

#[path = "../../common/account.rs"]
mod account;
mod backup;
mod conflicts;
mod demotions;
mod empty_strings;
mod galera;
mod galera_keys;
mod groups;
mod holders;
mod hosted;
#[path = "../../common/inner.rs"]
mod inner;
mod location;
mod lock_store;
mod long_lists;
mod neighbours;
mod new_paths;
mod open;
mod outage;
mod prepared_statements;
mod restore;
mod results;
mod second_connection;
mod settings;
mod shortcut;
mod transactions;
mod wakeups;

use anyhow::Result;
use zklock::sqlx;
use zklock_fixtures::{
    empty::mariadb as empty_database,
    mariadb::{Outcomes, database, eventually, is_transaction_lock, pool_of, pool_with, service, sql},
};

type Database = sqlx::MySql;
type Connection = sqlx::MySqlConnection;
type Shop = zklock_fixtures::Shop<Database>;

/// Creates a user with `privileges` on the database at `url`, and returns the user's name and URL.
async fn user(url: &str, privileges: &str) -> Result<(String, String)> {
    let name = format!("u{:08x}", uuid::Uuid::new_v4().as_fields().0);
    sql(url, &format!("CREATE USER {name}; GRANT {privileges} ON * TO {name}")).await?;
    let url = url.replace("root@", &format!("{name}@"));
    Ok((name, url))
}
