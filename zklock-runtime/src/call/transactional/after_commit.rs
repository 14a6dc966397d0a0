//! Collects the work that bodies register with `after_commit`, and builds the task that runs it after the
//! release of the lock. `finish` spawns that task after the COMMIT.
//!
//! Each call whose outcome zklock will learn has a [`WorkList`] in its frame. A joined call moves its
//! work to its caller's list when its savepoint is released, and the outermost call starts the work.
//! If a call ends in any other way, its list is simply dropped.

use std::{mem, sync::Arc};

use sqlx_core::transaction::TransactionManager;

use crate::{
    call::{
        chain::{
            OpenTransaction,
            work_list::{Work, WorkList, WorkState},
        },
        granted::Call,
    },
    error::Error,
    handle::guard::Guard,
    observe::{SharedSpan, log},
    sync::{Mutex, race},
    transaction::{BoxFuture, Database, Tx, connection_id, own::commit_work::TrackedWork, settle},
    unwind::catch_panic_with,
};

tokio::task_local! {
    /// This value is set while `after_commit` work is being polled.
    static IN_WORK: ();
}

/// Gives `call` a list if zklock will learn whether the body's writes in `tx` are committed. `is_nested`
/// says that the body gets a nested `sqlx::Transaction`.
pub(super) fn create_list<DB: Database>(
    call: &Call,
    tx: &mut Tx<'_, DB>,
    is_nested: bool,
) -> Result<(), Error> {
    let is_own = !tx.is_joined();
    let (connection, depth) = position::<DB>(tx.connection()?);
    let outer = WorkList::find(connection).filter(|outer| !is_own && outer.accepts(depth.saturating_sub(1)));
    if is_own || outer.is_some() {
        let state = Mutex::new(WorkState { depth: depth + usize::from(is_nested), ..WorkState::default() });
        call.frame.set_work_list(Arc::new(WorkList { connection: Some(connection), outer, state }));
    }
    Ok(())
}

/// Keeps the body of `call` from adding work to the lists of the enclosing calls, because the body runs
/// in a savepoint that sqlx does not count.
pub(crate) fn refuse(call: &Call) {
    call.frame.set_work_list(Arc::new(WorkList { connection: None, outer: None, state: Mutex::default() }));
}

/// Records whether the running body is getting `connection` from a SeaORM savepoint.
pub(crate) fn set_orm_savepoint<DB: Database>(connection: &DB::Connection, is_savepoint: bool) {
    let (connection, depth) = position::<DB>(connection);
    if let Some(list) = WorkList::find(connection) {
        let mut state = list.state.lock();
        // At a greater depth, the list may belong to an outer call whose savepoint is still open.
        if is_savepoint || state.depth == depth {
            state.is_in_orm_savepoint = is_savepoint;
        }
    }
}

/// Adds `future` to the list of the innermost call that runs on `connection`.
pub(crate) async fn register<DB: Database>(
    connection: &mut DB::Connection,
    future: BoxFuture<'static, Option<String>>,
) -> Result<(), Error> {
    // On SQLite, the depth is too high until a dropped savepoint has been rolled back. If the
    // connection has failed, the commit reports that.
    let _ = settle::<DB>(connection).await;

    let (connection, depth) = position::<DB>(connection);
    let list = WorkList::find(connection).ok_or_else(|| {
        Error::config(
            "`after_commit` needs a transaction that zklock commits; call it in a `transactional` body that \
             has not joined a transaction of your own, or run the work after your own COMMIT",
        )
    })?;
    if !list.accepts(depth) {
        return Err(Error::config(
            "`after_commit` was called inside a savepoint from `begin`, or from `until_commit` with `once`, and \
             cannot follow its rollback; register the work in the `transactional` body, after that savepoint has ended",
        ));
    }

    let work = Work { future, span: SharedSpan::current(), is_chained: IN_WORK.try_with(|()| ()).is_ok() };
    list.state.lock().work.push(work);
    Ok(())
}

/// The contents of a call's list at the end of its body.
#[derive(Default)]
pub(super) struct TakenWork {
    pub(super) work: Vec<Work>,
    /// The value of [`WorkState::is_uncertain`], which forbids the commit.
    pub(super) is_uncertain: bool,
    /// The list of the call that this call has joined.
    pub(super) outer: Option<Arc<WorkList>>,
}

/// Empties the list of `call`. A call without a list has no work.
pub(super) fn take_work(call: &Call) -> TakenWork {
    let Some(list) = call.frame.work_list() else { return TakenWork::default() };
    let WorkState { work, is_uncertain, .. } = mem::take(&mut *list.state.lock());
    TakenWork { work, is_uncertain, outer: list.outer.clone() }
}

/// Starts to track `work`, and returns the task to spawn after the COMMIT. That task waits for the release
/// of the call's lock, and of the locks of the inner calls that wrote in the transaction `open`.
pub(super) fn prepare_task(
    call: &Call,
    open: Option<&OpenTransaction>,
    work: Vec<Work>,
) -> (TrackedWork, impl Future<Output = ()> + Send + use<>) {
    let path = call.guard.path().clone();
    let function = call.guard.hold().function();
    let token = call.guard.fencing_token();
    let locks = call.guard.locks();
    let tracked = locks.work_ledger().track(path.clone(), call.guard.hold().span(), locks.delay_shutdown());
    let kept = open.into_iter().flat_map(|open| &open.joined);
    let holds: Vec<_> = kept.chain([&call.guard]).map(Guard::hold).cloned().collect();
    let background = locks.background().clone();
    let limit = locks.grace().saturating_mul(2);

    let task = async move {
        let released = async {
            for hold in holds {
                hold.released().await;
            }
        };
        // The limit keeps an unreachable store from delaying the work.
        race(released, background.sleep_until(background.clock().now() + limit)).await;

        for Work { future, span, is_chained } in work {
            let child = span.start_after_commit(is_chained);
            // The work gets no task of its own, because the runtime could end between that task's last
            // poll and the record that the work has finished.
            let run = child.clone().boxed(IN_WORK.scope((), catch_panic_with(future, describe_panic)));
            let Some(error) = run.await.unwrap_or_else(Some) else { continue };

            // The subscriber may have filtered out the child, but not the warning.
            let span = if child.is_empty() { span } else { child };
            span.in_scope(|| {
                log!(warn: function, %path, %token, error,
                    "a transaction was committed, but its `after_commit` work failed");
            });
        }
    };
    (tracked, task)
}

fn describe_panic(message: Option<&str>) -> String {
    match message {
        Some(message) => format!("the work panicked with message {message:?}"),
        None => "the work panicked".to_owned(),
    }
}

/// Returns the id of `connection` and sqlx's transaction depth on it.
fn position<DB: Database>(connection: &DB::Connection) -> (usize, usize) {
    (connection_id::<DB>(connection), DB::TransactionManager::get_transaction_depth(connection))
}
