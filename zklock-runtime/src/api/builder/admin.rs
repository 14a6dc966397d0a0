//! Creates an `Admin` from the builder's URL, without connecting to the store.

use std::sync::Arc;

use super::LocksBuilder;
#[cfg(feature = "redis")]
use crate::store::redis;
#[cfg(feature = "sqlx")]
use crate::store::sql;
#[cfg(feature = "zookeeper")]
use crate::store::zookeeper::ZooKeeperAdmin;
use crate::{api::admin::Admin, error::Error, store::admin::AdminStore};

impl LocksBuilder {
    /// Returns an [`Admin`] for the lock store, for a tool that takes no locks itself. Unlike
    /// [`connect`](Self::connect), this method opens no session and creates no tables. The store is
    /// first contacted by the `Admin`'s first request.
    ///
    /// ```no_run
    /// # use zklock_runtime as zklock;
    /// # async fn print_holders() -> Result<(), zklock::Error> {
    /// let admin = zklock::Locks::builder("postgres://reader@db/shop").admin()?;
    /// println!("{:?}", admin.show("/jobs/nightly").await?.holders);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`Error::Config`] if the URL is invalid or is `memory:`.
    pub fn admin(mut self) -> Result<Admin, Error> {
        #[cfg(feature = "sqlite")]
        super::address::check_trailing_blanks(&self.url)?;
        self.url = self.normalized_url();
        if self.url != "memory:" {
            // Validate the URL with the code that `connect` uses, so that both report the same
            // error. The prepared connection attempt is never started.
            drop(self.attempt()?);
        }
        let reason = "locks in memory exist only inside one `Locks`; use `Locks::admin`";
        self.admin_store()?.map(Admin::at_address).ok_or_else(|| Error::config(reason))
    }

    fn admin_store(&self) -> Result<Option<Arc<dyn AdminStore>>, Error> {
        #[cfg(feature = "zookeeper")]
        if self.url.starts_with("zk://") {
            return Ok(Some(Arc::new(ZooKeeperAdmin(self.zookeeper_config()?))));
        }

        #[cfg(feature = "redis")]
        if redis::is_address(&self.url) {
            let store = redis::at_address(
                &self.url,
                self.server.session_timeout,
                self.server.connect_timeout,
                self.server.last_cause.clone(),
            );
            return Ok(Some(store.map_err(Error::config)?.admin()));
        }

        #[cfg(feature = "sqlx")]
        if let Some(database) = &self.database {
            return Ok(Some(database().admin()));
        }

        #[cfg(feature = "sqlx")]
        if let Some(database) = sql::at_address(&self.url) {
            // If the password is in the wrong part of the URL, fail without connecting. The errors
            // of the driver and the server could otherwise quote the password.
            if let Some(reason) = super::address::misplaced_password(&self.url) {
                let url = crate::typed::without_secrets(&self.url);
                return Err(Error::config(format!("cannot connect to {url:?}: {reason}")));
            }
            return Ok(Some(database?.admin()));
        }

        Ok(None)
    }
}
