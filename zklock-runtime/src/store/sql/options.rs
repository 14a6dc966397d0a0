//! The options with which a lock store opens its own connections to PostgreSQL or MySQL.

use std::{sync::Arc, time::Duration};

use sqlx::{ConnectOptions, Pool};

use crate::boxed::outlined;

/// The source of the options for connecting to the database that stores the locks.
pub(in crate::store) enum Options<DB: sqlx::Database> {
    Own(Arc<<DB::Connection as sqlx::Connection>::Options>),
    /// The options are read from the pool for every new connection, because the application can
    /// replace them, for example to rotate a password.
    OfPool(Pool<DB>),
}

impl<DB: sqlx::Database> Options<DB> {
    pub(in crate::store) fn now(&self) -> Arc<<DB::Connection as sqlx::Connection>::Options> {
        let options = match self {
            Self::Own(options) => options.clone(),
            Self::OfPool(pool) => pool.connect_options(),
        };
        #[cfg(any(feature = "sqlx-tls", feature = "zookeeper-tls", feature = "redis"))]
        super::prepare_tls(&*options);
        options
    }

    /// Returns the options for a connection of zklock's own. It logs no statements, because a pool
    /// that logs at the INFO level would otherwise record every heartbeat and every poll.
    pub(in crate::store) fn quiet(&self) -> <DB::Connection as sqlx::Connection>::Options {
        Arc::unwrap_or_clone(self.now()).disable_statement_logging()
    }

    /// Returns the limits of the pool. Without a pool, these are sqlx's defaults.
    pub(in crate::store) fn of_pool(&self) -> sqlx::pool::PoolOptions<DB> {
        match self {
            Self::Own(_) => sqlx::pool::PoolOptions::new(),
            Self::OfPool(pool) => pool.options().clone(),
        }
    }

    /// Opens a connection on which the pool's `after_connect` hook has run, or returns `None` if
    /// there is no pool. The connection shows where the pool's own connections look for tables.
    ///
    /// It comes from a temporary pool with the same hooks, because the application's pool may be
    /// exhausted, and an earlier borrower may have changed the settings of its connections.
    pub(in crate::store) async fn connect_like_pool(&self) -> sqlx::Result<Option<DB::Connection>> {
        let Self::OfPool(pool) = self else { return Ok(None) };
        let options = pool.options().clone().min_connections(0).max_connections(1);
        let options = options.max_lifetime(None).idle_timeout(None).acquire_timeout(Duration::from_secs(10));
        let temporary = options.connect_lazy_with(self.quiet());
        Ok(Some(outlined(temporary.acquire()).await?.detach()))
    }
}
