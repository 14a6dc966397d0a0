//! Tests for cancelled callers, bodies that do not yield, and runtimes that shut down.

use std::{
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::Poll,
    time::{Duration, Instant},
};

use super::{
    database::TestDatabase,
    lab::{FENCED, GRACE, Lab, UNFENCED, connection, dropped_after, soon, until},
    on_each_database,
};
use crate::{
    error::{Error, LostReason},
    transaction::{body::source::Origin, own::rollback::TIMEOUT_AFTER_CANCEL, tx::Tx},
};

on_each_database!(
    a_begin_dropped_at_any_step_leaves_the_pool_clean,
    a_commit_completes_once_it_has_been_polled,
    a_rollback_dropped_at_any_step_completes,
    a_dropped_body_with_a_long_statement_is_stopped,
    a_dropped_body_without_a_fence_is_stopped,
    a_rollback_during_a_statement_is_confirmed,
    a_panic_rolls_back,
    an_abort_ends_a_running_statement,
    an_abort_after_the_commit_is_not_an_error,
    a_begin_that_waits_for_the_fence_ends_with_its_hold,
    a_runtime_shutdown_ends_its_transactions,
    a_runtime_shutdown_ends_its_statements;
    except_on_sqlite:
    g06_a_connection_is_not_reused_after_a_cancellation,
);

// These tests skip SQLite, where a second transaction waits at BEGIN and never reaches the fence
// row.
mod waiting {
    use super::{super::on_each_server, an_abort_ends_a_wait_for_the_fence_row};

    on_each_server!(an_abort_ends_a_wait_for_the_fence_row);
}

async fn a_begin_dropped_at_any_step_leaves_the_pool_clean<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    let mut finished = 0;
    for step in 0.. {
        let (hold, mut released) = lab.hold("/a");
        let origin = Origin::Pool(lab.pool.clone());
        let begin = Tx::begin(origin, &hold, FENCED, &lab.background, &lab.states, GRACE);
        let done = dropped_after(step, begin).await;
        hold.release();
        released.released().await;
        let mut connection = soon(lab.pool.acquire()).await.unwrap();
        DB::insert(&mut connection, 1 + i64::try_from(step).unwrap()).await.unwrap();
        drop(connection);
        assert_eq!(lab.ids().await.len(), step + 1, "dropped after {step} steps");
        // Continue until a few futures have finished, to also cover dropping a transaction that has
        // just begun.
        finished += usize::from(done);
        if finished > 3 || step > 3000 {
            break;
        }
    }
    assert!(finished > 3);
}

async fn a_commit_completes_once_it_has_been_polled<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    for step in 0..40 {
        let (hold, mut released) = lab.hold("/a");
        let mut tx = lab.begin(&hold).await.unwrap();
        DB::insert(connection(&mut tx), step + 1).await.unwrap();
        let mut commit = tx.commit();
        for _ in 0..step {
            if poll_fn(|context| Poll::Ready(commit.as_mut().poll(context).is_ready())).await {
                break;
            }
            tokio::task::yield_now().await;
        }
        drop(commit);
        hold.release();
        released.released().await;
        // A commit that was polled at least once must complete. One that was never polled must not
        // happen.
        assert_eq!(lab.ids().await.contains(&(step + 1)), step > 0, "dropped after {step} steps");
    }
    lab.assert_clean(1000).await;
}

async fn a_rollback_dropped_at_any_step_completes<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    for step in 0..20 {
        let (hold, mut released) = lab.hold("/a");
        let mut tx = lab.begin(&hold).await.unwrap();
        DB::touch(connection(&mut tx)).await.unwrap();
        let mut rollback = tx.rollback();
        for _ in 0..step {
            if poll_fn(|context| Poll::Ready(rollback.as_mut().poll(context).is_ready())).await {
                break;
            }
            tokio::task::yield_now().await;
        }
        drop(rollback);
        hold.release();
        released.released().await;
        assert!(lab.is_free().await);
    }
    lab.assert_clean(1).await;
}

async fn a_dropped_body_with_a_long_statement_is_stopped<DB: TestDatabase>() {
    dropped_with_a_statement::<DB>(FENCED).await;
}

async fn a_dropped_body_without_a_fence_is_stopped<DB: TestDatabase>() {
    dropped_with_a_statement::<DB>(UNFENCED).await;
}

async fn dropped_with_a_statement<DB: TestDatabase>(spec: crate::transaction::spec::TxSpec) {
    let lab = Lab::<DB>::new().await;
    let (hold, mut released) = lab.hold("/a");
    let mut tx = lab.begin_as(&hold, spec).await.unwrap();
    DB::insert(connection(&mut tx), 1).await.unwrap();
    DB::touch(connection(&mut tx)).await.unwrap();
    // Drop the transaction while a statement is running.
    tokio::time::timeout(Duration::from_millis(50), DB::slow_statement(connection(&mut tx)))
        .await
        .unwrap_err();
    drop(tx);
    hold.release();
    assert!(!released.is_released(), "the lock is released while the transaction is open");
    released.released().await;
    assert!(lab.is_free().await, "the lock was released before the transaction had ended");
    assert!(lab.ids().await.is_empty());
    lab.assert_clean(2).await;
}

/// The rollback must cancel only the statement. If it aborted the connection, it could not verify
/// that the original transaction was still open.
async fn a_rollback_during_a_statement_is_confirmed<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    let mut cases = vec![(FENCED, false), (UNFENCED, false), (FENCED, true)];
    let mut tries = 20;
    while let Some((spec, ends)) = cases.pop() {
        lab.delete_rows().await;
        let (hold, mut released) = lab.hold("/a");
        let mut tx = lab.begin_as(&hold, spec).await.unwrap();
        DB::insert(connection(&mut tx), 1).await.unwrap();
        DB::touch(connection(&mut tx)).await.unwrap();
        if ends {
            DB::run(connection(&mut tx), DB::EARLY_COMMIT).await.unwrap();
        }
        tokio::time::timeout(Duration::from_millis(50), DB::slow_statement(connection(&mut tx)))
            .await
            .unwrap_err();
        let asked = Instant::now();
        let is_known = soon(tx.rollback()).await;
        if is_known == ends && asked.elapsed() > TIMEOUT_AFTER_CANCEL && tries > 0 {
            // The server was too slow to cancel the statement, so the transaction was aborted
            // instead. Try this case again.
            assert!(!is_known);
            tries -= 1;
            cases.push((spec, ends));
        } else {
            assert_eq!(is_known, !ends);
        }
        assert!(lab.is_free().await);
        assert_eq!(lab.ids().await.is_empty(), !ends);
        hold.release();
        released.released().await;
        lab.assert_clean(2).await;
    }
}

/// A cancellation can reach its connection late, and would then hit a statement of the next user.
#[cfg(any(feature = "postgres", feature = "mysql"))]
async fn g06_a_connection_is_not_reused_after_a_cancellation<DB: TestDatabase>() {
    let own_id = if DB::LOCKS_GAPS {
        "SELECT CAST(CONNECTION_ID() AS SIGNED)"
    } else {
        "SELECT pg_backend_pid()::int8"
    };
    let lab = Lab::<DB>::new().await;
    let (hold, _) = lab.hold("/a");
    let mut tx = lab.begin(&hold).await.unwrap();
    let cancelled = DB::select_number(connection(&mut tx), own_id).await.unwrap();

    // No statement is running, so the rollback has no other reason to close the connection.
    soon(tx.running().unwrap().cancel()).await;
    soon(tx.rollback()).await;

    let mut next = soon(lab.pool.acquire()).await.unwrap();
    assert_ne!(DB::select_number(&mut next, own_id).await.unwrap(), cancelled, "the connection is back");
}

async fn a_panic_rolls_back<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    let (hold, mut released) = lab.hold("/a");
    let mut tx = lab.begin(&hold).await.unwrap();
    let body = tokio::spawn(async move {
        DB::insert(connection(&mut tx), 1).await.unwrap();
        DB::touch(connection(&mut tx)).await.unwrap();
        std::panic::resume_unwind(Box::new("on purpose"));
    });
    body.await.unwrap_err();
    hold.release();
    released.released().await;
    assert!(lab.is_free().await);
    assert!(lab.ids().await.is_empty());
    lab.assert_clean(2).await;
}

async fn an_abort_ends_a_running_statement<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    let (hold, mut released) = lab.hold("/a");
    let mut tx = lab.begin(&hold).await.unwrap();
    DB::insert(connection(&mut tx), 1).await.unwrap();
    DB::touch(connection(&mut tx)).await.unwrap();
    // Run the body in its own task, where the reaper cannot drop it.
    let body = tokio::spawn(async move {
        let ended = DB::slow_statement(connection(&mut tx)).await;
        drop(tx);
        ended
    });
    tokio::task::yield_now().await;
    let stop = hold.transaction().unwrap();
    let (first, second) = soon(async { tokio::join!(stop.stop(), stop.stop()) }).await;
    first.unwrap();
    second.unwrap();
    assert!(lab.is_free().await);
    soon(body).await.unwrap().unwrap_err();
    hold.release();
    released.released().await;
    assert!(lab.ids().await.is_empty());
    lab.assert_clean(2).await;
}

async fn an_abort_after_the_commit_is_not_an_error<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    let (hold, _) = lab.hold("/a");
    let tx = lab.begin(&hold).await.unwrap();
    let stop = hold.transaction().unwrap();
    soon(tx.commit()).await.unwrap();
    soon(stop.stop()).await.unwrap();
    lab.assert_clean(1).await;
}

/// An open transaction keeps the fence row locked. A BEGIN that waits for the row must give up when
/// its own hold ends.
async fn a_begin_that_waits_for_the_fence_ends_with_its_hold<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    let (first, _) = lab.hold("/a");
    let mut open = lab.begin(&first).await.unwrap();
    DB::insert(connection(&mut open), 1).await.unwrap();

    // The lock is lost while BEGIN waits.
    let (hold, mut released) = lab.hold("/a");
    let begin = lab.begin_on(&lab.beside, &hold, FENCED);
    let mut begin = pin!(begin);
    assert!(
        tokio::time::timeout(Duration::from_millis(300), &mut begin).await.is_err(),
        "BEGIN did not wait"
    );
    hold.end(LostReason::SessionExpired);
    let error = soon(begin).await.unwrap_err();
    assert!(matches!(error, Error::Lost { .. }), "{error}");
    hold.release();
    released.released().await;

    // The caller is dropped while BEGIN waits.
    let (hold, mut released) = lab.hold("/a");
    let begin = Box::pin(lab.begin_on(&lab.beside, &hold, FENCED));
    assert!(tokio::time::timeout(Duration::from_millis(300), begin).await.is_err(), "BEGIN did not wait");
    hold.release();
    released.released().await;

    // The hold's deadline passes while BEGIN waits.
    for limit in [700, 2_000, 6_000].map(Duration::from_millis) {
        let (hold, mut released) = lab.hold_for("/a", Some(limit));
        let error = lab.begin_on(&lab.beside, &hold, FENCED).await.unwrap_err();
        hold.release();
        released.released().await;
        if matches!(error, Error::Overrun { .. }) {
            break;
        }
        // The deadline passed before the pool had opened a connection.
        assert!(matches!(error, Error::Database { .. }) && limit.as_secs() < 6, "{error}");
    }

    // The blocking transaction is unaffected, and the next call succeeds.
    soon(open.commit()).await.unwrap();
    let (hold, _) = lab.hold("/a");
    let mut tx = lab.begin(&hold).await.unwrap();
    DB::insert(connection(&mut tx), 2).await.unwrap();
    soon(tx.commit()).await.unwrap();
    assert_eq!(lab.ids().await, [1, 2]);
    lab.assert_clean(3).await;
}

/// An abort must find a transaction whose first statement is still waiting for the fence row, and
/// must leave the blocking transaction alone.
async fn an_abort_ends_a_wait_for_the_fence_row<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    // Create the fence row beforehand. Otherwise the transaction under test would block on creating
    // the row, not on advancing it.
    let (before, _) = lab.hold("/a");
    soon(lab.begin_on(&lab.beside, &before, FENCED).await.unwrap().commit()).await.unwrap();
    let (first, _) = lab.hold("/a");
    let mut open = lab.begin(&first).await.unwrap();
    DB::insert(connection(&mut open), 1).await.unwrap();
    let (hold, mut released) = lab.hold("/a");
    let stop = async {
        until(|| lab.waits_for_the_fence()).await;
        soon(hold.transaction().unwrap().stop()).await.unwrap();
        assert!(!lab.waits_for_the_fence().await, "it is not over");
        soon(open.commit()).await.unwrap();
    };
    let (begun, ()) = tokio::join!(lab.begin_on(&lab.beside, &hold, FENCED), stop);
    let error = begun.unwrap_err();
    assert!(matches!(error, Error::Database { .. }), "{error}");
    hold.release();
    released.released().await;
    assert_eq!(lab.ids().await, [1]);
    lab.assert_clean(2).await;
}

async fn a_runtime_shutdown_ends_its_transactions<DB: TestDatabase>() {
    runtime_ends::<DB>(false).await;
}

async fn a_runtime_shutdown_ends_its_statements<DB: TestDatabase>() {
    runtime_ends::<DB>(true).await;
}

async fn runtime_ends<DB: TestDatabase>(in_a_statement: bool) {
    let lab = Arc::new(Lab::<DB>::new().await);
    let (hold, mut released) = lab.hold("/a");
    let (begun, ready) = tokio::sync::oneshot::channel();
    let (end, ended) = tokio::sync::oneshot::channel::<()>();
    let thread = std::thread::spawn({
        let (lab, hold) = (lab.clone(), hold.clone());
        move || {
            let runtime =
                tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
            runtime.spawn(async move {
                let mut tx = lab.begin(&hold).await.unwrap();
                DB::insert(connection(&mut tx), 1).await.unwrap();
                DB::touch(connection(&mut tx)).await.unwrap();
                begun.send(()).unwrap();
                if in_a_statement {
                    DB::slow_statement(connection(&mut tx)).await.unwrap();
                }
                std::future::pending::<()>().await;
            });
            let _ = ended.blocking_recv();
            runtime.shutdown_timeout(Duration::from_secs(1));
        }
    });
    ready.await.unwrap();
    assert!(!lab.is_free().await);
    drop(end);
    until(|| {
        // The transaction is dropped together with its runtime, so only its guard is left to
        // release the lock.
        let ended = thread.is_finished();
        async move { ended }
    })
    .await;
    hold.release();
    released.released().await;
    assert!(lab.is_free().await, "the lock was released before the transaction had ended");
    assert!(lab.ids().await.is_empty());
    until(|| async { lab.pool.num_idle() == 0 || lab.pool.size() == 0 }).await;
}

/// The body blocks its thread between two statements, so its connection is idle, and afterwards it
/// tries to commit.
#[cfg(feature = "postgres")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_body_that_does_not_yield_is_stopped_on_postgres() {
    does_not_yield::<sqlx::Postgres>(FENCED).await;
    does_not_yield::<sqlx::Postgres>(UNFENCED).await;
}

#[cfg(feature = "mysql")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_body_that_does_not_yield_is_stopped_on_mariadb() {
    does_not_yield::<sqlx::MySql>(FENCED).await;
    does_not_yield::<sqlx::MySql>(UNFENCED).await;
}

async fn does_not_yield<DB: TestDatabase>(spec: crate::transaction::spec::TxSpec) {
    let lab = Lab::<DB>::new().await;
    let (hold, _) = lab.hold("/a");
    let mut tx = lab.begin_as(&hold, spec).await.unwrap();
    DB::insert(connection(&mut tx), 1).await.unwrap();
    DB::touch(connection(&mut tx)).await.unwrap();
    let stop = hold.transaction().unwrap();
    soon(stop.stop()).await.unwrap();
    assert!(lab.is_free().await);
    // The hold is still valid, so only the database refuses the commit. The fence row shows that
    // nothing was committed.
    match soon(tx.commit()).await.unwrap_err() {
        Error::NotCommitted { .. } if !DB::ENDS_SILENTLY && !spec.unfenced => {}
        Error::TransactionEnded { .. } if DB::ENDS_SILENTLY || spec.unfenced => {}
        error => panic!("{error}"),
    }
    assert!(lab.ids().await.is_empty());
    lab.assert_clean(2).await;
}

/// The rollback of a killed connection continues after KILL has returned, and the lock must be held
/// until it finishes.
#[cfg(feature = "mysql")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn the_lock_is_held_until_a_long_rollback_ends_on_mariadb() {
    let lab = Lab::<sqlx::MySql>::new().await;
    let (hold, mut released) = lab.hold("/a");
    let mut tx = lab.begin_as(&hold, UNFENCED).await.unwrap();
    sqlx::MySql::touch(connection(&mut tx)).await.unwrap();
    let digit = "(SELECT 0 d UNION SELECT 1 UNION SELECT 2 UNION SELECT 3 UNION SELECT 4 UNION SELECT 5 UNION SELECT 6 \
                 UNION SELECT 7 UNION SELECT 8 UNION SELECT 9)";
    let many = format!(
        "INSERT INTO t SELECT 1 + a.d + 10 * b.d + 100 * c.d + 1000 * d.d + 10000 * e.d, 0 \
         FROM {digit} a, {digit} b, {digit} c, {digit} d, {digit} e"
    );
    sqlx::raw_sql(sqlx::AssertSqlSafe(many)).execute(connection(&mut tx)).await.unwrap();
    drop(tx);
    hold.release();
    released.released().await;
    assert!(lab.is_free().await, "the lock was released before all was undone");
    assert!(lab.ids().await.is_empty());
    lab.assert_clean(1).await;
}

/// An in-memory database is destroyed when its last connection closes, so cancellation must never
/// close that connection.
#[cfg(feature = "sqlite")]
#[tokio::test]
async fn cancellation_does_not_destroy_an_in_memory_database() {
    use sqlx::Sqlite;
    let lab = Lab::<Sqlite>::on("sqlite::memory:".parse().unwrap());
    let mut setup = lab.pool.acquire().await.unwrap();
    Sqlite::run(&mut setup, "CREATE TABLE t (id integer PRIMARY KEY, v integer)").await.unwrap();
    Sqlite::run(&mut setup, "INSERT INTO t VALUES (0, 0)").await.unwrap();
    drop(setup);
    let mut kept = Vec::new();
    // The number of steps that a call needs depends on the machine's load, so continue until
    // several calls have finished.
    for step in 0..1000 {
        if step >= 60 && kept.len() > 2 {
            break;
        }
        let (hold, mut released) = lab.hold("/a");
        let mut begin =
            Tx::begin(Origin::Pool(lab.pool.clone()), &hold, FENCED, &lab.background, &lab.states, GRACE);
        let mut made = None;
        for _ in 0..step {
            if let Poll::Ready(done) = poll_fn(|context| Poll::Ready(begin.as_mut().poll(context))).await {
                made = Some(done.unwrap());
                break;
            }
            tokio::task::yield_now().await;
        }
        if step % 4 == 0 && made.is_none() {
            made = Some(soon(begin).await.unwrap());
        } else {
            drop(begin);
        }
        if let Some(mut tx) = made {
            Sqlite::insert(connection(&mut tx), step + 1).await.unwrap();
            match step % 3 {
                0 => drop(tx),
                1 => {
                    let statement = Sqlite::slow_statement(connection(&mut tx));
                    tokio::time::timeout(Duration::from_millis(20), statement).await.unwrap_err();
                    drop(hold.transaction().unwrap().stop());
                }
                _ => {
                    soon(tx.commit()).await.unwrap();
                    kept.push(step + 1);
                }
            }
        }
        hold.release();
        released.released().await;
    }
    let mut connection = soon(lab.pool.acquire()).await.unwrap();
    let ids = Sqlite::ids(&mut connection).await.unwrap();
    assert!(!kept.is_empty());
    assert_eq!(ids[1..], kept);
}

/// On SQLite only the owner can end a transaction, so an abort must not report success while the
/// owner is blocked.
#[cfg(feature = "sqlite")]
#[tokio::test]
async fn a_blocking_body_is_not_reported_as_stopped_on_sqlite() {
    let lab = Lab::<sqlx::Sqlite>::new().await;
    let (hold, _) = lab.hold("/a");
    let mut tx = lab.begin(&hold).await.unwrap();
    sqlx::Sqlite::insert(connection(&mut tx), 1).await.unwrap();
    let stop = hold.transaction().unwrap();
    soon(stop.stop()).await.unwrap_err();
    // An interrupted transaction must not be able to commit.
    hold.end(LostReason::Overrun);
    soon(tx.commit()).await.unwrap_err();
    soon(stop.stop()).await.unwrap();
    assert!(lab.ids().await.is_empty());
    lab.assert_clean(2).await;
}
