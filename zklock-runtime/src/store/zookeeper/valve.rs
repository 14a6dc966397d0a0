use std::{
    future::Future,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
};

/// Stops what the client library does for one session, for as long as that is of no use.
///
/// While no answer comes the library connects again and again, for seven fifths of the session timeout. Where its requests
/// arrive, and only the answers are lost, the server keeps the session for a whole timeout after the last of them, and with it the
/// locks that its holders have long given up. To drop the library's task instead would make all panic that wait for it.
#[derive(Debug, Default)]
pub(super) struct Valve(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    is_shut: bool,
    /// That of the library's task, if it was to go on meanwhile.
    waker: Option<Waker>,
}

impl Valve {
    pub(super) fn shut(&self) {
        self.state().is_shut = true;
    }

    /// The library goes on. It closes the session if it still can.
    pub(super) fn open(&self) {
        let waker = {
            let mut state = self.state();
            state.is_shut = false;
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn stops(&self, context: &Context<'_>) -> bool {
        let mut state = self.state();
        if state.is_shut {
            state.waker = Some(context.waker().clone());
        }
        state.is_shut
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A task that stands still while its valve is shut.
pub(super) struct Valved {
    pub(super) valve: Arc<Valve>,
    pub(super) task: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Future for Valved {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.valve.stops(context) {
            return Poll::Pending;
        }
        self.task.as_mut().poll(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_goes_on_where_it_stood() {
        let valve = Arc::new(Valve::default());
        let mut polls = 0;
        let task = std::future::poll_fn(move |_| {
            polls += 1;
            if polls == 2 { Poll::Ready(()) } else { Poll::Pending }
        });
        let mut valved = Valved { valve: valve.clone(), task: Box::pin(task) };
        let mut context = Context::from_waker(Waker::noop());
        let mut poll = || Pin::new(&mut valved).poll(&mut context);
        assert!(poll().is_pending());
        valve.shut();
        assert!(poll().is_pending() && poll().is_pending());
        valve.open();
        assert!(valve.state().waker.is_none());
        assert!(poll().is_ready());
    }
}
