use std::{
    any::Any,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use sqlx::Pool;

use crate::{
    background::clock::Tick,
    transaction::{database::Database, fence::Borrowed},
};

/// How often a process looks for records whose time is over.
const EVERY: Duration = Duration::from_mins(1);

/// The rest of the service has the database to itself between two batches.
const PAUSE: Duration = Duration::from_millis(100);

/// A pool, known by its options. While this is kept, no other pool's options can have the same place in memory.
type Known = Weak<dyn Any + Send + Sync>;

/// When each pool's database was looked at last.
static LAST: Mutex<Vec<(Known, Tick)>> = Mutex::new(Vec::new());

/// Deletes in the background what has been kept for long enough, if that was not done lately.
pub(crate) fn clean_up_soon<DB: Database>(pool: &Pool<DB>, table: &Arc<str>) {
    let options: Arc<dyn Any + Send + Sync> = pool.connect_options();
    if let Ok(runtime) = tokio::runtime::Handle::try_current()
        && is_due(&Arc::downgrade(&options))
    {
        let (pool, table) = (pool.clone(), table.clone());
        drop(runtime.spawn(async move {
            if let Err(error) = clean_up(&pool, &table).await {
                tracing::debug!(target: "zklock", %error, "old records of `once` are left for later");
            }
        }));
    }
}

fn is_due(pool: &Known) -> bool {
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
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
        let deleted = DB::clean_up_records(&mut borrowed.connection, table).await?;
        drop(borrowed);
        if deleted < super::BATCH {
            return Ok(());
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_that_gets_the_place_of_one_that_is_gone_is_looked_at_too() {
        for _ in 0..100 {
            let options: Arc<dyn Any + Send + Sync> = Arc::new([0_u8; 64]);
            let pool = Arc::downgrade(&options);
            assert!(is_due(&pool));
            assert!(!is_due(&pool));
        }
    }
}
