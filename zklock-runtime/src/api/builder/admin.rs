//! Creates an `Admin` from the builder's URL, without connecting to the store.

use super::LocksBuilder;
use crate::{api::admin::Admin, error::Error};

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
        if self.url == "memory:" {
            return Err(Error::config("locks in memory exist only inside one `Locks`; use `Locks::admin`"));
        }
        self.target()?.admin.map(Admin::at_address)
    }
}
