//! Lets an outage last until the next attempt of a call with `retry`.

use std::ops::Deref;

use zklock::sqlx::{Database, Pool};
use zklock_testkit::Proxy;

/// A pool whose proxy is healed whenever an attempt evaluates the option `pool = *reconnecting`.
pub(crate) struct Reconnecting<'a, DB: Database> {
    pub(crate) pool: &'a Pool<DB>,
    pub(crate) proxy: &'a Proxy,
}

impl<DB: Database> Deref for Reconnecting<'_, DB> {
    type Target = Pool<DB>;

    fn deref(&self) -> &Pool<DB> {
        self.proxy.heal().expect("the proxy has kept its port");
        self.pool
    }
}
