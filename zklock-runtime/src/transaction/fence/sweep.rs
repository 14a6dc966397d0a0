//! Deletes fence rows that have not been advanced for a day.
//!
//! A fence row stores the highest fencing token that has committed on a path. New rows start with
//! the token of a special floor row. The sweep raises that floor to the highest token that it
//! deletes, so a stale holder is still rejected after its path's row is gone.
//!
//! The raised floor would also reject a current holder that has an older token and no row yet. The
//! sweep therefore first asks the lock store which paths and tokens are in use, and keeps all rows if the store cannot say.
//!
//! A ZooKeeper session that uses the chroot's copy of the ensemble id cannot sweep, and other sweeps overlook it. A lock
//! that it holds for over a day can then get `Fenced`.

use std::{collections::HashSet, fmt::Display, future::ready, sync::Arc, time::Duration};

use sqlx::Pool;

use super::BATCH;
use crate::{
    background::clock::Tick,
    boxed::boxed,
    observe::log,
    store::{InUse, Store},
    token::Ensemble,
    transaction::{
        driver::{Database, fence_table::Old, symptoms},
        fence_row::{CLOSED, Row, floor},
        pool::{
            maintenance::{Borrowed, within_time_limit},
            state::PoolState,
            tables::TABLE,
        },
    },
};

/// How long an unused fence row is kept.
const AGE: Duration = Duration::from_hours(24);
/// The delay between a pool's first transaction and its first sweep, which keeps the sweep away
/// from service startup. It is short, because the processes of some services live only for minutes.
const FIRST: Duration = Duration::from_mins(1);
const EVERY: Duration = Duration::from_hours(1);
/// The pause between two batches of a sweep.
const PAUSE: Duration = Duration::from_millis(50);
/// The number of rows that one statement searches for old ones.
const PAGE: usize = 5000;
/// How often a batch is tried while other transactions have its rows locked, and the pause between tries.
const TRIES: u32 = 50;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The upper limit for the `older_than` argument of `clean_up`. No row is this old, and a much
/// larger duration could overflow when the database subtracts it from the current time.
const OLDEST: Duration = Duration::from_hours(50 * 365 * 24);

impl PoolState {
    /// Starts a background task that deletes old rows from the fence table of `pool`, if such a sweep
    /// is due. The task gives up after one hour, or when the pool is closed.
    pub(crate) fn sweep_if_due<DB: Database>(
        &self,
        pool: &Pool<DB>,
        locks: &dyn Store,
    ) -> Option<tokio::task::JoinHandle<()>> {
        if !self.claim_fence_sweep(Tick::now()) {
            return None;
        }

        let pool = pool.clone();
        let table = self.tables.names().fence;
        let in_use = locks.in_use();
        let ensemble = locks.ensemble(Tick::now() + FIRST);
        let sweep = async move {
            // Skip the sweep for the memory store, which does not know the holders in other processes.
            let Some(ensemble) = ensemble.await.ok().filter(|ensemble| *ensemble != Ensemble::MEMORY) else {
                return;
            };

            match sweep(&pool, &table, ensemble, in_use).await {
                Ok(rows) => log!(debug: rows, "unused rows were deleted from \
                    `zklock_fence`"),
                // Log only at debug level. A common cause is a user without the DELETE privilege,
                // which only the sweep needs.
                Err(error) => {
                    log!(debug: %error, "could not delete unused rows from \
                        `zklock_fence`; the next sweep will try again");
                }
            }
        };

        let runtime = tokio::runtime::Handle::try_current().ok()?;
        Some(runtime.spawn(boxed(async { tokio::time::timeout(EVERY, sweep).await.unwrap_or_default() })))
    }

    fn claim_fence_sweep(&self, now: Tick) -> bool {
        let mut due = self.next_fence_sweep.lock();
        let due = due.get_or_insert(now + FIRST);
        let is_due = *due <= now;
        if is_due {
            *due = now + EVERY;
        }
        is_due
    }
}

async fn sweep<DB: Database>(
    pool: &Pool<DB>,
    table: &Arc<str>,
    ensemble: Ensemble,
    in_use: impl Future<Output = Option<InUse>>,
) -> sqlx::Result<u64> {
    let deleted = delete_old(pool, table, ensemble, in_use, AGE, PAUSE).await?;
    let mut after = String::new();
    loop {
        let mut borrowed = Borrowed::for_a_batch(pool).await?;
        let last = within_time_limit(DB::delete_paths(&mut borrowed.connection, &after)).await;
        let Some(last) = borrowed.give_back(last).await? else { return Ok(deleted) };
        after = last;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Deletes the fence rows that belong to the lock store `ensemble` and have not been advanced for
/// `older_than`, even if their locks are held. Returns the number of deleted rows.
///
/// If a caller has held its lock for longer than that and its path has no row afterwards, its next
/// transaction fails with [`Error::Fenced`](crate::Error::Fenced). Without the row, that caller
/// cannot be told apart from one that has lost its lock.
pub(crate) async fn clean_up<DB: Database>(
    pool: &Pool<DB>,
    ensemble: Ensemble,
    older_than: Duration,
) -> sqlx::Result<u64> {
    let nothing = InUse { ensemble, paths: Vec::new(), tokens_from: None };
    let age = older_than.min(OLDEST);
    match delete_old(pool, &TABLE.into(), ensemble, ready(Some(nothing)), age, Duration::ZERO).await {
        // The first transaction creates the table, so a new database has none yet.
        Err(error) if symptoms::is_missing_table(&error) => Ok(0),
        deleted => deleted,
    }
}

/// Deletes the old rows that `in_use` does not need. That future asks the lock store for the paths and tokens
/// in use. The request needs a new connection, so the future is awaited only if there are old rows.
async fn delete_old<DB: Database>(
    pool: &Pool<DB>,
    table: &Arc<str>,
    ensemble: Ensemble,
    in_use: impl Future<Output = Option<InUse>>,
    age: Duration,
    pause: Duration,
) -> sqlx::Result<u64> {
    let old = Old { table, floor: floor(ensemble), ensemble: ensemble.to_bytes(), age };
    let mut after = String::new();
    let Some(mut rows) = next_old_rows(pool, &old, &mut after, pause).await? else { return Ok(0) };

    let Some(InUse { paths, tokens_from, .. }) = in_use.await.filter(|in_use| in_use.ensemble == ensemble)
    else {
        return Ok(0);
    };

    let mut needed: Vec<_> = paths.iter().map(|path| Row::named(path, ensemble, table.clone())).collect();
    let kept: HashSet<_> = needed.iter().map(|row| row.key.clone()).collect();
    let may_go = |(key, token): &(String, Vec<u8>)| {
        // Never delete a row that has the `CLOSED` token, which is higher than all real tokens.
        // Deleting a row raises the minimum token for new rows to that row's token, so every new
        // row would then reject all holders.
        !kept.contains(key)
            && *token != CLOSED
            && tokens_from.is_none_or(|lowest| token[..] < lowest.to_bytes()[..])
    };

    let mut deleted = 0;
    loop {
        let (keys, tokens): (Vec<_>, Vec<_>) = rows.into_iter().filter(may_go).unzip();
        if let Some(highest) = tokens.iter().max() {
            deleted += delete_with_retries(pool, &old, &mut needed, &keys, highest).await?;
        }

        tokio::time::sleep(pause).await;
        let Some(next) = next_old_rows(pool, &old, &mut after, pause).await? else { return Ok(deleted) };
        rows = next;
    }
}

/// Returns the keys and tokens of the next old rows behind the key `after`, and moves `after` past them.
async fn next_old_rows<DB: Database>(
    pool: &Pool<DB>,
    old: &Old<'_>,
    after: &mut String,
    pause: Duration,
) -> sqlx::Result<Option<Vec<(String, Vec<u8>)>>> {
    loop {
        let mut borrowed = Borrowed::for_a_batch(pool).await?;
        let page = within_time_limit(DB::old_rows(&mut borrowed.connection, old, after)).await;
        let page = borrowed.give_back(page).await?;

        let Some((last, _)) = page.last() else { return Ok(None) };
        after.clone_from(last);

        let rows: Vec<_> = page.into_iter().filter_map(|(key, token)| Some((key, token?))).collect();
        if !rows.is_empty() {
            return Ok(Some(rows));
        }
        tokio::time::sleep(pause).await;
    }
}

/// Returns a query that searches the next [`PAGE`] rows of `table` behind the path `after`, which it calls
/// `page`. It yields the `path` and the `value` of up to [`BATCH`] rows that meet `condition`. It also yields
/// the last row of a full page, without a value unless it meets `condition`. The search is therefore over
/// when there are no rows, and otherwise continues behind the last one.
pub(crate) fn next_page(table: &str, after: impl Display, condition: &str, value: &str) -> String {
    format!(
        "SELECT path, CASE WHEN is_wanted THEN {value} END \
         FROM (SELECT page.*, ({condition}) AS is_wanted, row_number() OVER (ORDER BY path) AS nth \
         FROM (SELECT * FROM {table} WHERE path > {after} ORDER BY path LIMIT {PAGE}) page) numbered \
         WHERE is_wanted OR nth = {PAGE} ORDER BY path LIMIT {BATCH}"
    )
}

/// Repeats [`delete`] while it meets locked rows. Between the tries, the sweep holds neither a snapshot
/// nor a connection.
async fn delete_with_retries<DB: Database>(
    pool: &Pool<DB>,
    old: &Old<'_>,
    needed: &mut Vec<Row>,
    keys: &[String],
    highest: &[u8],
) -> sqlx::Result<u64> {
    let mut tries = 0;
    loop {
        let mut borrowed = Borrowed::for_a_batch(pool).await?;
        let before = needed.len();
        let deleted =
            within_time_limit(delete::<DB>(&mut borrowed.connection, old, needed, keys, highest)).await;

        // A try that has shortened `needed` has made progress, so the count starts again.
        tries = if needed.len() < before { 1 } else { tries + 1 };
        match borrowed.give_back(deleted).await {
            Err(error) if tries < TRIES && has_met_a_lock(&error) => {}
            deleted => return deleted,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

fn has_met_a_lock(error: &sqlx::Error) -> bool {
    if crate::error::code::my::is_locked(error) {
        return true;
    }
    symptoms::is_wait_over(error) || symptoms::is_conflict(error)
}

/// Creates the `needed` rows and removes them from that list. Then deletes the rows `keys`.
async fn delete<DB: Database>(
    connection: &mut DB::Connection,
    old: &Old<'_>,
    needed: &mut Vec<Row>,
    keys: &[String],
    highest: &[u8],
) -> sqlx::Result<u64> {
    // Each insert follows a read, because inserting an existing row would wait for that row's lock.
    if DB::read_row(connection, old.table, &old.floor).await?.is_none() {
        DB::create_floor(connection, old.table, &old.floor, &old.ensemble).await?;
    }

    // The deletion raises the minimum token with which new rows start. Create the rows of all currently
    // locked paths first. Otherwise a holder that has not begun a transaction yet could get a row with a
    // higher token than its own, and be rejected.
    while let Some(row) = needed.last() {
        if DB::read_row(connection, old.table, &row.key).await?.is_none() {
            DB::create_rows(connection, &[row], true).await?;
        }
        needed.pop();
    }

    DB::delete_rows(connection, old, keys, highest).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pool_is_swept_soon_after_its_first_use_and_then_hourly() {
        let start = Tick::now();
        let seconds = [0, 59, 60, 61, 3659, 3660, 300_000];
        for state in [PoolState::default(), PoolState::default()] {
            let due = seconds.map(|second| state.claim_fence_sweep(start + Duration::from_secs(second)));
            assert_eq!(due, [false, false, true, false, false, true, true]);
        }
    }
}
