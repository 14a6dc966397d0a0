//! Creates the PostgreSQL store from a pool or from connection options.

use std::sync::Arc;

use sqlx::{PgPool, Postgres as Db, postgres::PgConnectOptions};

use super::{Postgres, TABLES};
use crate::store::sql::{
    home::{Connect, Home},
    options::Options,
};

impl Home for Db {
    const LOCK_TABLES: &'static str = TABLES;

    fn connect(pool: PgPool, migrate: bool) -> Connect {
        Connect::to(Postgres::new(Options::OfPool(pool), migrate))
    }
}

/// Returns the store for a database that was given by URL instead of by pool.
pub(in crate::store) fn connect(options: PgConnectOptions, migrate: bool) -> Connect {
    Connect::to(Postgres::new(Options::Own(Arc::new(options)), migrate))
}
