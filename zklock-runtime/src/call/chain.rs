//! Tracks which locks and transactions the running future is nested in.
//!
//! A call chain is a linked list of `Frame`s, from the innermost locked call to the outermost.
//! While a future is polled, its frame is installed in a thread-local variable, so the chain
//! follows the future from thread to thread. A spawned task starts with an empty chain.
//!
//! The chain makes locks reentrant (G10), tells deadlock detection which locks a waiting call
//! holds, and lets a nested call find the open transaction of an outer one.

#[cfg(feature = "sqlx")]
pub(crate) mod borrowers;

use std::{
    any::Any,
    cell::RefCell,
    collections::HashMap,
    mem,
    ops::Deref,
    pin::Pin,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use pin_project_lite::pin_project;

#[cfg(feature = "sqlx")]
use super::transaction_turn::TransactionTurn;
#[cfg(feature = "sqlx")]
use super::transactional::after_commit::WorkList;
use crate::{
    error::Error,
    handle::{deadlock::EnclosingLock, guard::Guard, locks::Locks},
    hold::Hold,
    path::LockPath,
    sync::Mutex,
};

thread_local! {
    /// The frame of the future that this thread is polling right now. This is a thread-local, because
    /// a nested call gets no argument from the calls around it.
    static CURRENT: RefCell<Option<Arc<Frame>>> = const { RefCell::new(None) };
}

/// One element of a call chain: a locked call or a `Locks::scope`, with a link to the enclosing
/// frame.
pub(crate) struct Frame {
    outer: Parent,
    kind: FrameKind,
}

/// The link from a frame to its enclosing frame. The outermost frame links to `None`.
enum Parent {
    Known(Option<Arc<Frame>>),
    /// The enclosing frame is not known until the future is first polled, because a future may be
    /// created in one task and run in another.
    AtFirstPoll(OnceLock<Option<Arc<Frame>>>),
}

enum FrameKind {
    /// A `Locks::scope`, which supplies the `Locks` for annotated functions that do not name one.
    Scope(Locks),
    /// The body of a locked call.
    Body(Body),
    /// Stands for a future that was started inside one locked call or task and is now polled inside
    /// another. The value is the frame that the future had originally.
    Moved(Arc<Frame>),
}

struct Body {
    locks: Locks,
    hold: Arc<Hold>,
    just_granted: AtomicBool,
    /// Set if a nested call ran a separate transaction that may have been committed. A rollback of
    /// the enclosing call then cannot undo everything that the user's function wrote.
    may_have_committed: AtomicBool,
    /// Set if the call writes in a transaction, whether zklock or the application began that transaction.
    is_transactional: AtomicBool,
    /// Set if the call has `until_commit = false`, so that no outer transaction keeps its lock.
    #[cfg(feature = "sqlx")]
    releases_on_return: AtomicBool,
    /// Makes concurrent `until_commit` calls wait for this call, if they all use one transaction
    /// through shared references.
    #[cfg(feature = "sqlx")]
    turn: Mutex<Option<Box<TransactionTurn>>>,
    /// The call's open transaction. It is boxed to keep the frames of calls without a transaction
    /// small.
    transaction: Mutex<Option<Box<OpenTransaction>>>,
    /// The work to run after the commit. This is unset if the call cannot register any.
    #[cfg(feature = "sqlx")]
    work_list: OnceLock<Arc<WorkList>>,
}

/// The open transaction of a call, as nested calls see it.
#[cfg_attr(not(feature = "sqlx"), expect(dead_code, reason = "no database, no transaction"))]
pub(crate) struct OpenTransaction {
    /// The transaction's shared state. Its concrete type depends on the database, so users of this
    /// field downcast it.
    pub(crate) running: Arc<dyn Any + Send + Sync>,
    /// The id of the connection that the transaction runs on.
    pub(crate) connection: usize,
    /// The name of the function that began the transaction.
    pub(crate) function: &'static str,
    /// The guards of nested calls that joined this transaction. Their locks must stay held until
    /// the transaction ends.
    pub(crate) joined: Vec<Guard>,
    /// The locks in `joined`, by the id of their `Locks` and their path. Each grant is listed once,
    /// so only a path with a read lock or a semaphore can have several entries.
    kept: HashMap<(u64, LockPath), Vec<Arc<Hold>>>,
    /// The nested calls that used this transaction's connection directly, without a savepoint of
    /// their own. Each has a guard in `joined`.
    #[cfg(feature = "sqlx")]
    pub(crate) borrowers: Vec<borrowers::Borrower>,
    pub(crate) inside: Inside,
}

/// Tells the enclosing locked calls that a nested call's transaction may have been committed.
///
/// Dropping this value sets the `may_have_committed` flag of every enclosing call, so that none of them
/// reports `rolled_back: true` later. The flag is not set if `undone` has confirmed a rollback.
/// Using `Drop` covers every way in which the nested call can end.
#[cfg_attr(not(feature = "sqlx"), expect(dead_code, reason = "no database, no transaction"))]
pub(crate) struct Inside {
    outer: Option<Arc<Frame>>,
    is_undone: bool,
}

/// The reference that a locked call keeps to its own `Frame`. Nested calls that joined the call's
/// transaction keep their locks until this value is dropped.
///
/// The `Frame` itself can outlive the call, for example if the user's function moves a future to
/// another task. Such a future must not keep those locks held.
#[derive(Debug)]
pub(crate) struct OwnedFrame(pub(crate) Arc<Frame>);

impl Deref for OwnedFrame {
    type Target = Arc<Frame>;

    fn deref(&self) -> &Arc<Frame> {
        &self.0
    }
}

impl Drop for OwnedFrame {
    fn drop(&mut self) {
        let open = self.as_body().and_then(|body| body.transaction.lock().take());
        drop(open);
        #[cfg(feature = "sqlx")]
        self.set_turn(None);
    }
}

impl Frame {
    pub(crate) fn scope(locks: Locks) -> Arc<Self> {
        Arc::new(Self { outer: Parent::AtFirstPoll(OnceLock::new()), kind: FrameKind::Scope(locks) })
    }

    /// Creates the frame for code that runs under the lock `hold`. The frame is linked to its
    /// enclosing locked calls later, when that code is first polled.
    pub(crate) fn body(locks: Locks, hold: Arc<Hold>) -> Arc<Self> {
        let body = Body::new(locks, hold, false);
        Arc::new(Self { outer: Parent::AtFirstPoll(OnceLock::new()), kind: FrameKind::Body(body) })
    }

    /// Creates the frame for code that runs under the lock `hold`, and links the frame to the
    /// enclosing locked calls immediately.
    ///
    /// `just_granted` is `true` if the lock was granted during the poll that is still running.
    pub(crate) fn call(locks: Locks, hold: Arc<Hold>, just_granted: bool) -> Arc<Self> {
        let body = Body::new(locks, hold, just_granted);
        Arc::new(Self { outer: Parent::Known(current()), kind: FrameKind::Body(body) })
    }

    /// Links this frame to the locked call that is polling it now.
    ///
    /// A future can move between polls, for example to another task. Its frame then points to the
    /// wrong enclosing call. In that case, `self` is replaced with a `FrameKind::Moved` frame that
    /// points to the right one.
    fn follow(self: &mut Arc<Self>) {
        if let Parent::AtFirstPoll(outer) = &self.outer {
            outer.get_or_init(current);
        }
        if is_current(self.outer()) {
            return;
        }
        let first = if let FrameKind::Moved(first) = &self.kind { first.clone() } else { self.clone() };
        *self = Arc::new(Self { outer: Parent::Known(current()), kind: FrameKind::Moved(first) });
    }

    /// Wraps `future` so that this frame is the current one whenever the future is polled or
    /// dropped.
    pub(crate) fn run<F: Future>(self: Arc<Self>, future: F) -> InFrame<F> {
        InFrame { frame: Some(self), future: Some(future) }
    }

    fn outer(&self) -> Option<&Arc<Self>> {
        match &self.outer {
            Parent::Known(outer) => outer.as_ref(),
            Parent::AtFirstPoll(outer) => outer.get()?.as_ref(),
        }
    }

    /// Returns `true` if the body starts during the same poll in which its lock was granted.
    pub(crate) fn is_just_granted(&self) -> bool {
        self.as_body().is_some_and(|body| body.just_granted.load(Ordering::Relaxed))
    }

    /// Returns the lock on `path` if this call or an enclosing call already holds it. Only locks
    /// from the `Locks` whose id is `locks` count.
    pub(crate) fn hold_of(&self, locks: u64, path: &LockPath) -> Option<Arc<Hold>> {
        let bodies = self.bodies().filter(|body| body.locks.id() == locks);
        bodies.flat_map(|body| body.hold.parts()).find(|part| part.path() == path).cloned()
    }

    /// Returns the locks on `path` that the enclosing transactions keep for their inner calls. Only
    /// locks from the `Locks` whose id is `locks` count.
    pub(crate) fn kept_locks(&self, locks: u64, path: &LockPath) -> Vec<Arc<Hold>> {
        let kept = |body: &Body| body.transaction.lock().as_ref()?.kept.get(&(locks, path.clone())).cloned();
        self.bodies().filter_map(kept).flatten().collect()
    }

    /// Returns the locks of this call and of the enclosing calls, if they have an open transaction.
    pub(crate) fn transaction_owners(&self) -> impl Iterator<Item = &Arc<Hold>> {
        self.bodies().filter(|body| body.transaction.lock().is_some()).map(|body| &body.hold)
    }

    /// Returns the locks that this call and its enclosing calls hold, innermost first. None of these
    /// locks is released before the innermost call ends.
    pub(crate) fn enclosing_holds(&self) -> Vec<EnclosingLock> {
        let mut enclosing = Vec::new();
        for body in self.bodies() {
            enclosing.extend(body.hold.parts().iter().map(|part| EnclosingLock::by_call(part, &body.hold)));
            if let Some(open) = &*body.transaction.lock() {
                enclosing.extend(
                    open.kept.values().flatten().map(|kept| EnclosingLock::by_transaction(kept, &body.hold)),
                );
            }
        }
        enclosing
    }

    /// Calls `visit` for each lock that this call or an enclosing call holds. This includes the
    /// locks of nested calls that have returned, but whose locks stay held until an enclosing
    /// call's transaction ends.
    pub(crate) fn each_hold(&self, mut visit: impl FnMut(&Hold)) {
        let mut each = |hold: &Arc<Hold>| hold.parts().iter().for_each(|part| visit(part));
        for body in self.bodies() {
            each(&body.hold);
            body.transaction.lock().iter().flat_map(|open| &open.joined).for_each(|guard| each(guard.hold()));
        }
    }

    fn default_locks(&self) -> Option<Locks> {
        self.chain().find_map(|frame| match frame.kind() {
            FrameKind::Scope(locks) => Some(locks.clone()),
            FrameKind::Body(_) | FrameKind::Moved(_) => None,
        })
    }

    fn bodies(&self) -> impl Iterator<Item = &Body> {
        self.chain().filter_map(Self::as_body)
    }

    fn chain(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |frame| frame.outer().map(|outer| &**outer))
    }

    fn as_body(&self) -> Option<&Body> {
        match self.kind() {
            FrameKind::Body(body) => Some(body),
            FrameKind::Scope(_) | FrameKind::Moved(_) => None,
        }
    }

    fn kind(&self) -> &FrameKind {
        if let FrameKind::Moved(first) = &self.kind { &first.kind } else { &self.kind }
    }
}

impl Body {
    fn new(locks: Locks, hold: Arc<Hold>, just_granted: bool) -> Self {
        Self {
            locks,
            hold,
            just_granted: AtomicBool::new(just_granted),
            may_have_committed: AtomicBool::new(false),
            is_transactional: AtomicBool::new(false),
            #[cfg(feature = "sqlx")]
            releases_on_return: AtomicBool::new(false),
            #[cfg(feature = "sqlx")]
            turn: Mutex::new(None),
            transaction: Mutex::new(None),
            #[cfg(feature = "sqlx")]
            work_list: OnceLock::new(),
        }
    }
}

#[cfg(feature = "sqlx")]
impl Frame {
    pub(crate) fn set_transaction(&self, running: Arc<dyn Any + Send + Sync>, connection: usize) {
        let Some(body) = self.as_body() else { return };
        let (function, joined, borrowers) = (body.hold.function(), Vec::new(), Vec::new());
        // Unless `inside` is marked as rolled back, dropping it tells the enclosing calls that the
        // transaction may have been committed.
        let inside = Inside { outer: self.outer().cloned(), is_undone: false };
        let open = OpenTransaction {
            running,
            connection,
            function,
            joined,
            kept: HashMap::new(),
            borrowers,
            inside,
        };
        *body.transaction.lock() = Some(Box::new(open));
    }

    pub(super) fn mark_as_transactional(&self) {
        if let Some(body) = self.as_body() {
            body.is_transactional.store(true, Ordering::Relaxed);
        }
    }

    /// Stores this call's exclusive right to use a transaction that concurrent calls share. `None`
    /// gives that right up.
    pub(super) fn set_turn(&self, turn: Option<TransactionTurn>) {
        if let Some(body) = self.as_body() {
            *body.turn.lock() = turn.map(Box::new);
        }
    }

    /// Counts this call and the enclosing ones.
    pub(super) fn depth(&self) -> usize {
        self.bodies().count()
    }

    /// Counts the calls of this chain that have a `TransactionTurn` for the transaction with the
    /// address `transaction`.
    pub(super) fn turns_in(&self, transaction: usize) -> usize {
        self.bodies()
            .filter(|body| body.turn.lock().as_ref().is_some_and(|turn| turn.transaction == transaction))
            .count()
    }

    /// Makes sure that the lock's deadline is checked before the user's function starts. That check
    /// is normally skipped for a lock that was just granted. Call this before any await that
    /// precedes the function, such as BEGIN, because the lock may time out there.
    pub(crate) fn clear_just_granted(&self) {
        if let Some(body) = self.as_body() {
            body.just_granted.store(false, Ordering::Relaxed);
        }
    }

    /// Removes and returns the transaction that `set_transaction` stored. The result owns the lock
    /// guards of the nested calls that joined the transaction, so the caller must keep it until the
    /// commit or rollback has finished.
    pub(crate) fn take_transaction(&self) -> Option<OpenTransaction> {
        self.as_body()?.transaction.lock().take().map(|open| *open)
    }

    /// Calls `visit` for each transaction that this call or an enclosing call has open, innermost
    /// first, and returns the first `Some` result. `visit` also receives the lock of the call that
    /// began the transaction.
    pub(crate) fn find_transaction<R>(
        &self,
        mut visit: impl FnMut(&Arc<Hold>, &OpenTransaction) -> Option<R>,
    ) -> Option<R> {
        self.bodies()
            .find_map(|body| body.transaction.lock().as_ref().and_then(|open| visit(&body.hold, open)))
    }

    /// Calls `visit` with the open transaction on `connection`, and returns `None` if this call
    /// chain has no transaction on that connection.
    pub(crate) fn with_transaction_on<R>(
        &self,
        connection: usize,
        visit: impl FnOnce(&Arc<Hold>, &mut OpenTransaction) -> R,
    ) -> Option<R> {
        for body in self.bodies() {
            if let Some(open) = body.transaction.lock().as_mut().filter(|open| open.connection == connection)
            {
                return Some(visit(&body.hold, open));
            }
        }
        None
    }

    pub(crate) fn set_work_list(&self, list: Arc<WorkList>) {
        if let Some(body) = self.as_body() {
            body.work_list.get_or_init(|| list);
        }
    }

    pub(crate) fn work_list(&self) -> Option<&Arc<WorkList>> {
        self.as_body()?.work_list.get()
    }

    /// Returns the lists of `after_commit` work of this call and of the enclosing calls, innermost first.
    pub(crate) fn work_lists(&self) -> impl Iterator<Item = &Arc<WorkList>> {
        self.chain().filter_map(Self::work_list)
    }

    /// Returns `true` if a call nested in this body had its own transaction that may have been
    /// committed.
    pub(crate) fn may_have_committed(&self) -> bool {
        self.bodies().next().is_some_and(|body| body.may_have_committed.load(Ordering::Acquire))
    }
}

#[cfg(feature = "sqlx")]
impl Inside {
    /// Records that the nested transaction was rolled back completely, so the enclosing calls need
    /// not be flagged.
    pub(crate) fn undone(mut self) {
        self.is_undone = true;
    }
}

#[cfg(feature = "sqlx")]
impl Drop for Inside {
    fn drop(&mut self) {
        if self.is_undone {
            return;
        }
        // The nested call's future may have moved since its transaction began, for example to
        // another task. In that case, flag both the calls that enclosed it originally and the calls
        // that enclose it now.
        let here = current().filter(|_| !is_current(self.outer.as_ref()));
        for body in self.outer.iter().chain(&here).flat_map(|outer| outer.bodies()) {
            body.may_have_committed.store(true, Ordering::Release);
        }
    }
}

pin_project! {
    /// A future that makes its frame the current one while it is polled or dropped.
    pub(crate) struct InFrame<F> {
        // During a poll, this field is swapped with `CURRENT` and so holds the previously current
        // frame.
        frame: Option<Arc<Frame>>,
        #[pin]
        future: Option<F>,
    }

    impl<F> PinnedDrop for InFrame<F> {
        fn drop(this: Pin<&mut Self>) {
            let mut this = this.project();
            let _entered = Entered::new(this.frame);
            this.future.set(None);
        }
    }
}

impl<F: Future> Future for InFrame<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let mut this = self.project();
        if let Some(frame) = this.frame {
            frame.follow();
        }
        let _entered = Entered::new(this.frame);
        let Some(future) = this.future.as_mut().as_pin_mut() else {
            panic!("future polled after completion")
        };
        let output = future.poll(context);
        if output.is_ready() {
            this.future.set(None);
        }
        output
    }
}

/// Makes a frame the current one, and restores the previous frame when dropped.
struct Entered<'a>(&'a mut Option<Arc<Frame>>);

impl<'a> Entered<'a> {
    fn new(frame: &'a mut Option<Arc<Frame>>) -> Self {
        swap(frame);
        Self(frame)
    }
}

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        swap(self.0);
    }
}

fn swap(frame: &mut Option<Arc<Frame>>) {
    // `try_with` fails only while the thread is exiting. The current frame no longer matters then.
    let _ = CURRENT.try_with(|current| mem::swap(&mut *current.borrow_mut(), frame));
}

/// Returns the innermost frame of the future that is being polled, or `None` outside any locked
/// call or scope.
pub(crate) fn current() -> Option<Arc<Frame>> {
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

fn is_current(frame: Option<&Arc<Frame>>) -> bool {
    let is_it = |current: &RefCell<Option<Arc<Frame>>>| {
        current.borrow().as_ref().map(Arc::as_ptr) == frame.map(Arc::as_ptr)
    };
    CURRENT.try_with(is_it).unwrap_or(frame.is_none())
}

/// Marks the `error` of a nested call if a retry of an enclosing transaction would repeat a commit.
/// Enclosing calls without a transaction do not count, because they commit step by step on purpose.
pub(crate) fn note_inner_commits(error: Error) -> Error {
    let is_partly_committed = |body: &Body| {
        body.is_transactional.load(Ordering::Relaxed) && body.may_have_committed.load(Ordering::Acquire)
    };
    if current().is_some_and(|frame| frame.bodies().any(is_partly_committed)) {
        error.after_inner_commit()
    } else {
        error
    }
}

/// Returns the `Locks` of the innermost `Locks::scope` around the future that is being polled.
pub(crate) fn scoped_locks() -> Option<Locks> {
    CURRENT.try_with(|current| current.borrow().as_ref()?.default_locks()).ok().flatten()
}

/// Identifies the locked calls that enclosed a waiting call when it was last polled. This is a weak
/// reference to the innermost of their frames.
#[derive(Clone, Debug)]
pub(crate) struct Chain(Weak<Frame>);

impl Chain {
    pub(crate) fn of(frame: Option<&Arc<Frame>>) -> Self {
        Self(frame.map_or_else(Weak::new, Arc::downgrade))
    }

    /// Checks whether the waiting future has moved since its last poll, for example to another
    /// task. If so, this returns the locks that its new enclosing calls hold. Otherwise
    /// it returns `None`.
    pub(crate) fn follow(&mut self) -> Option<Vec<EnclosingLock>> {
        let now = Self::of(current().as_ref());
        let is_same = self.0.ptr_eq(&now.0);
        *self = now;
        (!is_same).then(|| self.enclosing_holds())
    }

    /// Returns the locks that the enclosing calls hold. None of these locks is released
    /// while the nested call is waiting.
    pub(crate) fn enclosing_holds(&self) -> Vec<EnclosingLock> {
        self.0.upgrade().map_or_else(Vec::new, |frame| frame.enclosing_holds())
    }
}

impl_debug!(Frame, |frame| enclosing_holds: frame.enclosing_holds());
