//! Makes a future's frame the current one while that future is polled or dropped.

use std::{
    cell::RefCell,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use pin_project_lite::pin_project;

use super::{Frame, FrameKind, Parent};
use crate::handle::locks::Locks;

thread_local! {
    /// The frame of the future that this thread is polling right now. This is a thread-local, because
    /// a nested call gets no argument from the calls around it.
    static CURRENT: RefCell<Option<Arc<Frame>>> = const { RefCell::new(None) };
}

impl Frame {
    /// Wraps `future` so that this frame is the current one whenever the future is polled or
    /// dropped.
    pub(crate) fn run<F: Future>(self: Arc<Self>, future: F) -> InFrame<F> {
        InFrame { frame: Some(self), future: Some(future) }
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
        let _entered = Entered::for_poll(this.frame);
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
pub(crate) struct Entered<'a>(&'a mut Option<Arc<Frame>>);

impl<'a> Entered<'a> {
    pub(crate) fn for_poll(frame: &'a mut Option<Arc<Frame>>) -> Self {
        if let Some(frame) = frame {
            frame.follow();
        }
        Self::new(frame)
    }

    pub(crate) fn new(frame: &'a mut Option<Arc<Frame>>) -> Self {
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

pub(super) fn is_current(frame: Option<&Arc<Frame>>) -> bool {
    let is_it = |current: &RefCell<Option<Arc<Frame>>>| {
        current.borrow().as_ref().map(Arc::as_ptr) == frame.map(Arc::as_ptr)
    };
    CURRENT.try_with(is_it).unwrap_or(frame.is_none())
}

/// Returns the `Locks` of the innermost `Locks::scope` around the future that is being polled.
pub(crate) fn scoped_locks() -> Option<Locks> {
    CURRENT.try_with(|current| current.borrow().as_ref()?.default_locks()).ok().flatten()
}
