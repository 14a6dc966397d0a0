//! Deletes expired `once` records in the background.

use std::{
    any::Any,
    sync::{Arc, Weak},
    time::Duration,
};

use sqlx::Pool;

use crate::{
    background::clock::Tick,
    sync::Mutex,
    transaction::{
        database::Database,
        maintenance::{Borrowed, within_time_limit},
    },
};

/// How often a process deletes expired `once` records, per pool.
const EVERY: Duration = Duration::from_mins(1);

/// The pause between two batches, which leaves the database free for the service's own queries.
const PAUSE: Duration = Duration::from_millis(100);

/// Identifies a pool by the address of its connect options. The weak reference keeps that
/// allocation reserved, so another pool cannot get the same address.
type Known = Weak<dyn Any + Send + Sync>;

/// The time of the last sweep of each pool.
static LAST: Mutex<Vec<(Known, Tick)>> = Mutex::new(Vec::new());

/// Starts a background task that deletes expired `once` records, unless one was started for this
/// pool in the last minute.
pub(crate) fn clean_up_soon<DB: Database>(pool: &Pool<DB>, table: &Arc<str>) {
    let options: Arc<dyn Any + Send + Sync> = pool.connect_options();
    if let Ok(runtime) = tokio::runtime::Handle::try_current()
        && claim_sweep(&Arc::downgrade(&options))
    {
        let (pool, table) = (pool.clone(), table.clone());
        drop(runtime.spawn(async move {
            if let Err(error) = clean_up(&pool, &table).await {
                tracing::debug!(target: "zklock", %error, "could not delete expired `once` records; the \
                                                           next sweep will try again");
            }
        }));
    }
}

fn claim_sweep(pool: &Known) -> bool {
    let mut last = LAST.lock();
    last.retain(|(_, at)| at.elapsed() < EVERY);
    let is_due = !last.iter().any(|(of, _)| of.ptr_eq(pool));
    if is_due {
        last.push((pool.clone(), Tick::now()));
    }
    is_due
}

async fn clean_up<DB: Database>(pool: &Pool<DB>, table: &str) -> sqlx::Result<()> {
    loop {
        let mut borrowed = Borrowed::<DB>::for_a_batch(pool).await?;
        let deleted = within_time_limit(DB::clean_up_records(&mut borrowed.connection, table)).await;
        if borrowed.give_back(deleted).await? < super::BATCH {
            return Ok(());
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_pool_at_the_address_of_a_dropped_one_is_swept_too() {
        for _ in 0..100 {
            let options: Arc<dyn Any + Send + Sync> = Arc::new([0_u8; 64]);
            let pool = Arc::downgrade(&options);
            assert!(claim_sweep(&pool));
            assert!(!claim_sweep(&pool));
        }
    }
}
