//! Creates the MySQL store from a pool or from connection options.

use std::sync::{Arc, OnceLock};

use sqlx::{MySql as Db, MySqlPool, mysql::MySqlConnectOptions};

use super::{MySql, TABLES};
use crate::store::sql::{
    home::{Connect, Home},
    options::Options,
};

impl Home for Db {
    const LOCK_TABLES: &'static str = TABLES;

    fn connect(pool: MySqlPool, migrate: bool) -> Connect {
        Connect::to(MySql { options: Options::OfPool(pool), migrate, location: OnceLock::new() })
    }
}

/// Returns the store for a database that was given by URL instead of by pool.
pub(in crate::store) fn connect(options: MySqlConnectOptions, migrate: bool) -> Connect {
    let options = Options::Own(Arc::new(options));
    Connect::to(MySql { options, migrate, location: OnceLock::new() })
}
