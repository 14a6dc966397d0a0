use std::{
    any::{Any, TypeId},
    collections::HashMap,
    fmt,
    sync::Arc,
};

use sqlx::Pool;

use super::{Database, Fence, Lent};

/// What a `Locks` knows of databases: the pools that a bare `transactional` uses, and the state of the fence.
#[derive(Clone, Default)]
pub(crate) struct Databases {
    /// One for each type of database.
    pools: HashMap<TypeId, Arc<dyn Any + Send + Sync>>,
    /// The transactions of a test, each a [`Lent`].
    lent: Vec<Arc<dyn Any + Send + Sync>>,
    fence: Arc<Fence>,
}

impl Databases {
    /// Takes the place of an earlier pool of the same type of database.
    pub(crate) fn add<DB: Database>(&mut self, pool: Pool<DB>) {
        self.pools.insert(TypeId::of::<DB>(), Arc::new(pool));
    }

    pub(crate) fn add_lent<DB: Database>(&mut self, lent: Lent<DB>) {
        self.add(lent.pool.clone());
        self.lent.push(Arc::new(lent));
    }

    pub(crate) fn has_lent(&self) -> bool {
        !self.lent.is_empty()
    }

    /// The test's transaction that calls use in place of `pool`.
    pub(crate) fn lent<DB: Database>(&self, pool: &Pool<DB>) -> Option<Arc<Lent<DB>>> {
        let mut all = self.lent.iter().filter_map(|lent| lent.clone().downcast::<Lent<DB>>().ok());
        all.rfind(|lent| lent.replaces(pool))
    }

    /// Whether the fence table is created where it is missing; it is, by default.
    pub(crate) fn migrate(&mut self, migrate: bool) {
        self.fence = Arc::new(Fence::new(migrate));
    }

    pub(crate) fn pool<DB: Database>(&self) -> Option<Pool<DB>> {
        self.pools.get(&TypeId::of::<DB>())?.downcast_ref::<Pool<DB>>().cloned()
    }

    pub(crate) fn fence(&self) -> &Arc<Fence> {
        &self.fence
    }
}

impl fmt::Debug for Databases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Databases")
            .field("pools", &self.pools.len())
            .field("fence", &self.fence)
            .finish_non_exhaustive()
    }
}
