//! Deletes fence rows that nobody has raised for long.
//!
//! The floor is lifted over every deleted token, and new rows start at the floor, so no stale holder gets in. A live holder with an
//! older token would be refused too, unless its row stays. So a sweep first asks the store of the locks what is in use.

use std::{
    collections::HashSet,
    sync::{Arc, PoisonError},
    time::Duration,
};

use sqlx::Pool;

use super::{BATCH, Borrowed, CLOSED, Fence, NotReady, Old, Row, Within, create, floor};
use crate::{
    background::clock::Tick,
    store::{InUse, Store},
    token::Ensemble,
    transaction::{
        database::Database,
        tables::{TABLE, pool_id},
    },
};

/// How long an unused row is kept.
const AGE: Duration = Duration::from_hours(24);
/// From the first transaction to the first sweep: a service that starts has other things to do.
const FIRST: Duration = Duration::from_mins(5);
const EVERY: Duration = Duration::from_hours(1);
/// Between two batches.
const PAUSE: Duration = Duration::from_millis(50);
/// No row is older, and all databases can count back so far.
const OLDEST: Duration = Duration::from_hours(50 * 365 * 24);

impl Fence {
    /// Starts a sweep of the pool's table in the background, if one is due. It ends before the next one, or with the pool.
    pub(crate) fn sweep_if_due<DB: Database>(
        &self,
        pool: &Pool<DB>,
        locks: &dyn Store,
    ) -> Option<tokio::task::JoinHandle<()>> {
        if !self.is_due(pool_id(pool), Tick::now()) {
            return None;
        }
        let (pool, table, in_use) = (pool.clone(), self.tables.of(pool).fence, locks.in_use());
        let sweep = async move {
            let Some(in_use) = in_use.await else { return };
            match sweep(&pool, &table, &in_use).await {
                Ok(rows) => tracing::debug!(target: "zklock", rows, "old fence rows were deleted"),
                // Such as for lack of the right to DELETE, which nothing else needs.
                Err(error) => tracing::debug!(target: "zklock", %error, "old fence rows are left for later"),
            }
        };
        let runtime = tokio::runtime::Handle::try_current().ok()?;
        Some(runtime.spawn(async { tokio::time::timeout(EVERY, sweep).await.unwrap_or_default() }))
    }

    fn is_due(&self, pool: usize, now: Tick) -> bool {
        let mut sweeps = self.sweeps.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(due) = sweeps.get_mut(&pool) else {
            // Those of pools that are gone.
            sweeps.retain(|_, due| now.since(*due) < AGE);
            sweeps.insert(pool, now + FIRST);
            return false;
        };
        let is_due = *due <= now;
        if is_due {
            *due = now + EVERY;
        }
        is_due
    }
}

async fn sweep<DB: Database>(pool: &Pool<DB>, table: &Arc<str>, in_use: &InUse) -> sqlx::Result<u64> {
    let deleted = delete_old(pool, table, in_use, AGE, PAUSE).await?;
    let mut after = String::new();
    loop {
        let mut borrowed = Borrowed::for_a_batch(pool).await?;
        let Some(last) = DB::delete_paths(&mut borrowed.connection, &after).await? else {
            return Ok(deleted);
        };
        drop(borrowed);
        after = last;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Deletes the fence rows of `ensemble` that were not raised for `older_than`, whoever holds locks. Returns how many.
///
/// A hold that is older than that, of a path whose row was deleted or never written, is refused afterwards with
/// [`Error::Fenced`](crate::Error::Fenced): it cannot be told from one that was superseded.
pub(crate) async fn clean_up<DB: Database>(
    pool: &Pool<DB>,
    ensemble: Ensemble,
    older_than: Duration,
) -> sqlx::Result<u64> {
    let nothing = InUse { ensemble, paths: Vec::new(), tokens_from: None };
    delete_old(pool, &TABLE.into(), &nothing, older_than.min(OLDEST), Duration::ZERO).await
}

async fn delete_old<DB: Database>(
    pool: &Pool<DB>,
    table: &Arc<str>,
    in_use: &InUse,
    age: Duration,
    pause: Duration,
) -> sqlx::Result<u64> {
    let InUse { ensemble, ref paths, tokens_from } = *in_use;
    let old = Old { table, floor: floor(ensemble), ensemble: ensemble.to_bytes(), age };
    let mut needed: Vec<_> = paths.iter().map(|path| Row::named(path, ensemble, table.clone())).collect();
    let kept: HashSet<_> = needed.iter().map(|row| row.key.clone()).collect();
    let may_go = |(key, token): &(String, Vec<u8>)| {
        // The token of a closed row would close a floor that has just been reopened.
        !kept.contains(key)
            && *token != CLOSED
            && tokens_from.is_none_or(|lowest| token[..] < lowest.to_bytes()[..])
    };
    let (mut deleted, mut after) = (0, String::new());
    loop {
        let mut borrowed = Borrowed::for_a_batch(pool).await?;
        let connection = &mut *borrowed.connection;
        let rows = DB::old_rows(connection, &old, &after).await?;
        let last = rows.get(BATCH - 1).map(|(key, _)| key.clone());
        let (keys, tokens): (Vec<_>, Vec<_>) = rows.into_iter().filter(may_go).unzip();
        if let Some(highest) = tokens.iter().max() {
            DB::create_floor(connection, old.table, &old.floor, &old.ensemble).await?;
            // A holder that has not begun a transaction yet gets its row while the floor is still below its token.
            for row in std::mem::take(&mut needed) {
                match create::<DB>(connection, &row, Within::Nothing { migrate: false }).await {
                    Ok(()) => {}
                    Err(NotReady::Failed(error)) => return Err(error),
                    Err(NotReady::NoTable(_)) => return Ok(deleted),
                }
            }
            deleted += DB::delete_rows(connection, &old, &keys, highest).await?;
        }
        drop(borrowed);
        let Some(last) = last else { return Ok(deleted) };
        after = last;
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pool_is_swept_soon_after_its_first_use_and_then_hourly() {
        let (fence, start) = (Fence::default(), Tick::now());
        let minutes = [0, 4, 5, 6, 64, 65, 5000];
        for pool in [1, 2] {
            let due = minutes.map(|minute| fence.is_due(pool, start + Duration::from_mins(minute)));
            assert_eq!(due, [false, false, true, false, false, true, true]);
        }
    }
}
