//! The pools and test transactions that are installed in a `Locks`.

use std::{
    any::{Any, TypeId},
    collections::HashMap,
    sync::Arc,
};

use sqlx::Pool;

use super::{
    once_names::OnceNames,
    state::{PoolStates, pool_id},
    test_transaction::WeakTestTransaction,
};
#[cfg(feature = "postgres")]
use crate::transaction::dialect::postgres::until_commit::Context;
use crate::{store::Store, transaction::driver::Database};

/// The database state of a `Locks`: the installed pools, which `transactional` uses by default, any
/// test transactions, and what it has learned about all pools.
#[derive(Clone)]
pub(crate) struct Databases {
    /// At most one `Pool<DB>` for each database type.
    pools: HashMap<TypeId, Arc<dyn Any + Send + Sync>>,
    /// The builder's `wait_in_database` option.
    waits_in_database: bool,
    /// The builder's `transaction_locks` option.
    allows_transaction_locks: bool,
    /// The registered test transactions. Each is a [`WeakTestTransaction`].
    test_transaction: Vec<Arc<dyn Any + Send + Sync>>,
    pool_states: Arc<PoolStates>,
    once_names: Arc<OnceNames>,
    /// The runtime of zklock's background thread, or `None` while the builder owns this value.
    pub(crate) background: Option<tokio::runtime::Handle>,
    /// Whether the builder has been given a `default_timeout`.
    has_chosen_timeout: bool,
    #[cfg(feature = "postgres")]
    until_commit: Arc<Context>,
}

impl Default for Databases {
    fn default() -> Self {
        Self {
            pools: HashMap::new(),
            waits_in_database: true,
            allows_transaction_locks: true,
            test_transaction: Vec::new(),
            pool_states: Arc::new(PoolStates::new(true)),
            once_names: Arc::default(),
            background: None,
            has_chosen_timeout: false,
            #[cfg(feature = "postgres")]
            until_commit: Arc::default(),
        }
    }
}

impl Databases {
    /// Installs `pool`, replacing any earlier pool of the same database type.
    pub(crate) fn add<DB: Database>(&mut self, pool: Pool<DB>) {
        self.pools.insert(TypeId::of::<DB>(), Arc::new(pool));
    }

    pub(crate) fn add_test_transaction<DB: Database>(&mut self, test_transaction: WeakTestTransaction<DB>) {
        self.add(test_transaction.pool.clone());
        self.test_transaction.push(Arc::new(test_transaction));
    }

    pub(crate) fn has_test_transaction(&self) -> bool {
        !self.test_transaction.is_empty()
    }

    /// Returns the test transaction that calls should use instead of `pool`, if there is one.
    pub(crate) fn test_transaction<DB: Database>(
        &self,
        pool: &Pool<DB>,
    ) -> Option<Arc<WeakTestTransaction<DB>>> {
        self.test_transactions().rfind(|test_transaction| test_transaction.replaces(pool))
    }

    /// Returns the test transaction whose connection has this `id`, if there is one.
    pub(crate) fn test_transaction_on<DB: Database>(
        &self,
        id: usize,
    ) -> Option<Arc<WeakTestTransaction<DB>>> {
        self.test_transactions().find(|test_transaction| test_transaction.connection_id == id)
    }

    fn test_transactions<DB: Database>(
        &self,
    ) -> impl DoubleEndedIterator<Item = Arc<WeakTestTransaction<DB>>> {
        self.test_transaction.iter().filter_map(|test_transaction| test_transaction.clone().downcast().ok())
    }

    /// Sets whether missing tables are created automatically. The default is `true`.
    pub(crate) fn migrate(&mut self, migrate: bool) {
        self.pool_states = Arc::new(PoolStates::new(migrate));
    }

    pub(crate) fn wait_in_database(&mut self, waits: bool) {
        self.waits_in_database = waits;
    }

    pub(crate) fn transaction_locks(&mut self, are_allowed: bool) {
        self.allows_transaction_locks = are_allowed;
    }

    pub(crate) fn allows_transaction_locks(&self) -> bool {
        self.allows_transaction_locks
    }

    /// Returns whether transactions on `pool` may take the locks of `store` themselves. Only the
    /// installed pool and its clones qualify, because another pool with the same URL may select a
    /// different schema or role.
    pub(crate) fn offers_transaction_locks<DB: Database>(&self, store: &dyn Store, pool: &Pool<DB>) -> bool {
        self.allows_transaction_locks
            && store.transaction_lock_database() == Some(TypeId::of::<DB>())
            && self.pool::<DB>().is_some_and(|installed| pool_id(&installed) == pool_id(pool))
    }

    /// Returns whether calls may occupy a connection while they wait for a lock.
    pub(crate) fn waits_in_database(&self) -> bool {
        self.waits_in_database
    }

    pub(crate) fn pool<DB: Database>(&self) -> Option<Pool<DB>> {
        self.pools.get(&TypeId::of::<DB>())?.downcast_ref::<Pool<DB>>().cloned()
    }

    pub(crate) fn note_chosen_timeout(&mut self) {
        self.has_chosen_timeout = true;
    }

    /// Records the identity of this process and the URL of its lock store, for `until_commit`.
    #[cfg(feature = "postgres")]
    pub(crate) fn set_process(&mut self, identity: &str, url: &str) {
        self.until_commit = Arc::new(Context::new(identity, url, self.has_chosen_timeout));
    }

    #[cfg(feature = "postgres")]
    pub(crate) fn until_commit(&self) -> &Context {
        &self.until_commit
    }

    pub(crate) fn once_names(&self) -> &OnceNames {
        &self.once_names
    }

    pub(crate) fn pool_states(&self) -> &PoolStates {
        &self.pool_states
    }
}
