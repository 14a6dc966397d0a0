//! Deletes expired `once` records in the background.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use sqlx::Pool;

use crate::{
    background::clock::Tick,
    boxed::boxed,
    observe::log,
    transaction::{
        driver::Database,
        pool::{
            maintenance::{Borrowed, within_time_limit},
            state::PoolState,
        },
    },
};

/// The pause between two batches, which leaves the database free for the service's own queries.
const PAUSE: Duration = Duration::from_millis(100);

impl PoolState {
    /// Starts a background task that deletes the expired records in `table`, unless one was started for
    /// `pool` in the last minute.
    pub(crate) fn sweep_once_records<DB: Database>(self: &Arc<Self>, pool: &Pool<DB>, table: &Arc<str>) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current()
            && self.once_sweeps.try_pass(Tick::now())
        {
            let pool = pool.clone();
            let table = table.clone();
            let owner = Arc::downgrade(self);
            drop(runtime.spawn(boxed(async move {
                if let Err(error) = clean_up(&pool, &table, &owner).await {
                    log!(debug: %error, "could not delete expired `once` records; the \
                        next sweep will try again");
                }
            })));
        }
    }
}

/// Deletes batches until no expired record is left, or the `Locks` of `owner` has been dropped. The sweeps
/// of a program that creates a `Locks` for each call would otherwise pile up.
async fn clean_up<DB: Database>(pool: &Pool<DB>, table: &str, owner: &Weak<PoolState>) -> sqlx::Result<()> {
    loop {
        let mut borrowed = Borrowed::<DB>::for_a_batch(pool).await?;
        let deleted = within_time_limit(DB::clean_up_records(&mut borrowed.connection, table)).await;
        if borrowed.give_back(deleted).await? < super::BATCH || owner.strong_count() == 0 {
            return Ok(());
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_is_swept_at_its_first_use_and_then_at_most_once_a_minute() {
        let (state, start) = (PoolState::default(), Tick::now());
        let due = [0, 0, 59, 60, 61, 120]
            .map(|second| state.once_sweeps.try_pass(start + Duration::from_secs(second)));
        assert_eq!(due, [true, false, false, true, false, true]);
    }
}
