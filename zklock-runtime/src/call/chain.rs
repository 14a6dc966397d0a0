//! What the current call chain holds: carried with the future, not with the thread.

use std::{
    any::Any,
    cell::RefCell,
    future::Future,
    mem,
    ops::Deref,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use pin_project_lite::pin_project;

use crate::{
    handle::{guard::Guard, locks::Locks},
    hold::Hold,
    path::LockPath,
};

thread_local! {
    /// The step that this thread polls the future of.
    static CURRENT: RefCell<Option<Arc<Frame>>> = const { RefCell::new(None) };
}

/// One step of a call chain. A spawned task starts a chain of its own.
pub(crate) struct Frame {
    outer: Outer,
    step: Step,
}

/// The step around another one, if there is one.
enum Outer {
    Known(Option<Arc<Frame>>),
    /// Known with the first poll of what runs in it: a future may be made in one task and run in another.
    AtFirstPoll(OnceLock<Option<Arc<Frame>>>),
}

enum Step {
    /// `Locks::scope`: what an annotation uses that names no `locks`.
    Scope(Locks),
    /// A body that runs under a hold.
    Body(Body),
    /// That of another frame, which has begun in one chain and goes on in this one.
    Moved(Arc<Frame>),
}

struct Body {
    locks: u64,
    hold: Arc<Hold>,
    just_now: AtomicBool,
    /// Some of what the body did may stand whatever becomes of it: calls inside of it did it, on transactions of their
    /// own.
    #[cfg_attr(not(feature = "sqlx"), expect(dead_code, reason = "no database, no transaction"))]
    may_stand: AtomicBool,
    /// In a box: most steps have none.
    transaction: Mutex<Option<Box<OpenTransaction>>>,
}

/// A transaction that is open around the current call.
#[cfg_attr(not(feature = "sqlx"), expect(dead_code, reason = "no database, no transaction"))]
pub(crate) struct OpenTransaction {
    /// What is known of it from outside, in the type of its database.
    pub(crate) running: Arc<dyn Any + Send + Sync>,
    /// Which connection it is on.
    pub(crate) connection: usize,
    /// The function that began it.
    pub(crate) function: &'static str,
    /// What must stay locked until it is over: the guards of those that joined it.
    pub(crate) joined: Vec<Guard>,
    pub(crate) inside: Inside,
}

/// A transaction of a call that runs inside of others: unless it is known to be undone, what was done in it may stand
/// whatever becomes of theirs. That is noted when this is dropped, on whatever way the call ends.
#[cfg_attr(not(feature = "sqlx"), expect(dead_code, reason = "no database, no transaction"))]
pub(crate) struct Inside {
    outer: Option<Arc<Frame>>,
    is_undone: bool,
}

/// What a call has of its own step. Others, whose futures were made in the body and went away, may have it for longer; what
/// has joined the call's transaction is not kept for them.
#[derive(Debug)]
pub(crate) struct Own(pub(crate) Arc<Frame>);

impl Deref for Own {
    type Target = Arc<Frame>;

    fn deref(&self) -> &Arc<Frame> {
        &self.0
    }
}

impl Drop for Own {
    fn drop(&mut self) {
        let open = self.as_body().and_then(|body| body.transaction().take());
        drop(open);
    }
}

impl Frame {
    pub(crate) fn scope(locks: Locks) -> Arc<Self> {
        Arc::new(Self { outer: Outer::AtFirstPoll(OnceLock::new()), step: Step::Scope(locks) })
    }

    /// A body that joins the chain in which it is polled first.
    pub(crate) fn body(locks: u64, hold: Arc<Hold>) -> Arc<Self> {
        let body = Body::new(locks, hold, false);
        Arc::new(Self { outer: Outer::AtFirstPoll(OnceLock::new()), step: Step::Body(body) })
    }

    /// A body that is a part of the chain that runs here and now, before it is polled.
    ///
    /// `just_now`: the hold was granted in the very poll that is still running.
    pub(crate) fn call(locks: u64, hold: Arc<Hold>, just_now: bool) -> Arc<Self> {
        let body = Body::new(locks, hold, just_now);
        Arc::new(Self { outer: Outer::Known(current()), step: Step::Body(body) })
    }

    /// The same step as a part of the chain that runs here and now, be it another one than at the last poll: its future
    /// may have been given to another task meanwhile.
    fn follow(self: &mut Arc<Self>) {
        if let Outer::AtFirstPoll(outer) = &self.outer {
            outer.get_or_init(current);
        }
        if is_current(self.outer()) {
            return;
        }
        let first = if let Step::Moved(first) = &self.step { first.clone() } else { self.clone() };
        *self = Arc::new(Self { outer: Outer::Known(current()), step: Step::Moved(first) });
    }

    /// Runs `future` as a part of this step.
    pub(crate) fn run<F: Future>(self: Arc<Self>, future: F) -> Within<F> {
        Within { frame: Some(self), future: Some(future) }
    }

    fn outer(&self) -> Option<&Arc<Self>> {
        match &self.outer {
            Outer::Known(outer) => outer.as_ref(),
            Outer::AtFirstPoll(outer) => outer.get()?.as_ref(),
        }
    }

    /// Whether the body comes in the very poll in which its lock was granted.
    pub(crate) fn is_just_granted(&self) -> bool {
        self.as_body().is_some_and(|body| body.just_now.load(Ordering::Relaxed))
    }

    /// The hold under which this chain is in `path` already, or that it keeps for a call that has joined.
    pub(crate) fn hold_of(&self, locks: u64, path: &LockPath) -> Option<Arc<Hold>> {
        self.bodies().find_map(|body| {
            let on_path = |hold: &Arc<Hold>| hold.parts().iter().find(|part| part.path() == path).cloned();
            let own = || on_path(&body.hold).filter(|_| body.locks == locks);
            own().or_else(|| {
                let transaction = body.transaction();
                let mut joined = transaction.iter().flat_map(|open| &open.joined);
                joined.find_map(|guard| on_path(guard.hold()).filter(|_| guard.locks().id() == locks))
            })
        })
    }

    /// The holds that cannot end before this call does, by their ids.
    pub(crate) fn under(&self) -> Vec<u64> {
        let mut under = Vec::new();
        self.each_hold(|hold| under.push(hold.root_id()));
        under
    }

    /// Shows `look` the holds that cannot end before this call does.
    pub(crate) fn each_hold(&self, mut look: impl FnMut(&Hold)) {
        let mut each = |hold: &Arc<Hold>| hold.parts().iter().for_each(|part| look(part));
        for body in self.bodies() {
            each(&body.hold);
            body.transaction().iter().flat_map(|open| &open.joined).for_each(|guard| each(guard.hold()));
        }
    }

    fn default_locks(&self) -> Option<Locks> {
        self.chain().find_map(|frame| match frame.step() {
            Step::Scope(locks) => Some(locks.clone()),
            Step::Body(_) | Step::Moved(_) => None,
        })
    }

    fn bodies(&self) -> impl Iterator<Item = &Body> {
        self.chain().filter_map(Self::as_body)
    }

    fn chain(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |frame| frame.outer().map(|outer| &**outer))
    }

    fn as_body(&self) -> Option<&Body> {
        match self.step() {
            Step::Body(body) => Some(body),
            Step::Scope(_) | Step::Moved(_) => None,
        }
    }

    fn step(&self) -> &Step {
        if let Step::Moved(first) = &self.step { &first.step } else { &self.step }
    }
}

impl Body {
    fn new(locks: u64, hold: Arc<Hold>, just_now: bool) -> Self {
        Self {
            locks,
            hold,
            just_now: AtomicBool::new(just_now),
            may_stand: AtomicBool::new(false),
            transaction: Mutex::new(None),
        }
    }

    fn transaction(&self) -> MutexGuard<'_, Option<Box<OpenTransaction>>> {
        self.transaction.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(feature = "sqlx")]
impl Frame {
    pub(crate) fn set_transaction(&self, open: OpenTransaction) {
        if let Some(body) = self.as_body() {
            *body.transaction() = Some(Box::new(open));
        }
    }

    /// The body comes later.
    pub(crate) fn takes_time(&self) {
        if let Some(body) = self.as_body() {
            body.just_now.store(false, Ordering::Relaxed);
        }
    }

    /// Ends what `set_transaction` began. The joined guards are the caller's to release, after the end is certain.
    pub(crate) fn take_transaction(&self) -> Option<OpenTransaction> {
        self.as_body()?.transaction().take().map(|open| *open)
    }

    /// Looks at the open transactions around this step and in it, and at their holds, until `look` gives something.
    pub(crate) fn find_transaction<R>(
        &self,
        mut look: impl FnMut(&Arc<Hold>, &OpenTransaction) -> Option<R>,
    ) -> Option<R> {
        self.bodies().find_map(|body| body.transaction().as_ref().and_then(|open| look(&body.hold, open)))
    }

    /// Looks at the open transaction on `connection`, if it is one of this chain's.
    pub(crate) fn with_transaction_on<R>(
        &self,
        connection: usize,
        look: impl FnOnce(&Arc<Hold>, &mut OpenTransaction) -> R,
    ) -> Option<R> {
        for body in self.bodies() {
            if let Some(open) = body.transaction().as_mut().filter(|open| open.connection == connection) {
                return Some(look(&body.hold, open));
            }
        }
        None
    }

    /// Inside of the calls around this step.
    pub(crate) fn inside(&self) -> Inside {
        Inside { outer: self.outer().cloned(), is_undone: false }
    }

    /// Whether some of what the body of this step did may stand whatever becomes of it.
    pub(crate) fn may_stand(&self) -> bool {
        self.bodies().next().is_some_and(|body| body.may_stand.load(Ordering::Acquire))
    }
}

#[cfg(feature = "sqlx")]
impl Inside {
    /// Nothing that was done in it stands.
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
        // It may have begun elsewhere.
        let here = current().filter(|_| !is_current(self.outer.as_ref()));
        for body in self.outer.iter().chain(&here).flat_map(|outer| outer.bodies()) {
            body.may_stand.store(true, Ordering::Release);
        }
    }
}

pin_project! {
    /// A future that runs as a step of a call chain.
    pub(crate) struct Within<F> {
        // While it is the current one, that which was it before.
        frame: Option<Arc<Frame>>,
        #[pin]
        future: Option<F>,
    }

    impl<F> PinnedDrop for Within<F> {
        fn drop(this: Pin<&mut Self>) {
            let mut this = this.project();
            let _entered = Entered::new(this.frame);
            this.future.set(None);
        }
    }
}

impl<F: Future> Future for Within<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let mut this = self.project();
        if let Some(frame) = this.frame {
            frame.follow();
        }
        let _entered = Entered::new(this.frame);
        let Some(future) = this.future.as_mut().as_pin_mut() else { panic!("polled after it was ready") };
        let output = future.poll(context);
        if output.is_ready() {
            this.future.set(None);
        }
        output
    }
}

/// Makes a frame the current one, until it is dropped.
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
    // At the end of a thread there is nothing left to ask for it.
    let _ = CURRENT.try_with(|current| mem::swap(&mut *current.borrow_mut(), frame));
}

/// Where the running future is in its call chain.
pub(crate) fn current() -> Option<Arc<Frame>> {
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

fn is_current(frame: Option<&Arc<Frame>>) -> bool {
    let is_it = |current: &RefCell<Option<Arc<Frame>>>| {
        current.borrow().as_ref().map(Arc::as_ptr) == frame.map(Arc::as_ptr)
    };
    CURRENT.try_with(is_it).unwrap_or(frame.is_none())
}

/// The `Locks` of the innermost `Locks::scope` around the running future.
pub(crate) fn scoped_locks() -> Option<Locks> {
    CURRENT.try_with(|current| current.borrow().as_ref()?.default_locks()).ok().flatten()
}

/// The chain that a wait is a part of.
#[derive(Clone, Debug)]
pub(crate) struct Chain(Weak<Frame>);

impl Chain {
    pub(crate) fn of(frame: Option<&Arc<Frame>>) -> Self {
        Self(frame.map_or_else(Weak::new, Arc::downgrade))
    }

    /// What it is under, where it is another one than before: what waits may have been given to another task.
    pub(crate) fn follow(&mut self) -> Option<Vec<u64>> {
        let now = Self::of(current().as_ref());
        let is_same = self.0.ptr_eq(&now.0);
        *self = now;
        (!is_same).then(|| self.under())
    }

    /// The holds that cannot end before the wait does, by their ids.
    pub(crate) fn under(&self) -> Vec<u64> {
        self.0.upgrade().map_or_else(Vec::new, |frame| frame.under())
    }
}

impl std::fmt::Debug for Frame {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Frame").field("under", &self.under()).finish_non_exhaustive()
    }
}
