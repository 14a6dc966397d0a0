//! Makes the releases that are pending when a session is closed or abandoned depend on the end of that session (G8).
//!
//! Both end every delete request at once, because the server removes the nodes together with the session. If the
//! server does not confirm that, the nodes can remain until the session times out, so their releases must fail.

use std::{mem, mem::DropGuard};

use super::Session;
use crate::{hold::Done, sync::Mutex};

/// How far the closing of a session has come.
#[derive(Default)]
pub(super) struct Closing(Mutex<State>);

#[derive(Default)]
enum State {
    /// The session is alive, or the server has confirmed its end.
    #[default]
    Settled,
    /// These releases wait for the server's confirmation.
    Waiting(Vec<Done>),
    Unconfirmed,
}

impl Closing {
    /// Records that this process has ended the session. Unless it is closing the session, no confirmation will follow.
    pub(super) fn on_end(&self) {
        let mut state = self.0.lock();
        if matches!(*state, State::Settled) {
            *state = State::Unconfirmed;
        }
    }
}

impl Session {
    /// Keeps releases waiting while the session closes. They fail if the result is dropped while it is still `false`.
    pub(super) fn delay_releases(&self) -> DropGuard<bool, impl FnOnce(bool)> {
        *self.closing.0.lock() = State::Waiting(Vec::new());
        DropGuard::new(false, |is_confirmed| {
            let outcome = if is_confirmed { State::Settled } else { State::Unconfirmed };
            let previous = mem::replace(&mut *self.closing.0.lock(), outcome);

            if let State::Waiting(releases) = previous {
                for done in releases {
                    self.complete_release(done);
                }
            }
        })
    }

    /// Completes a release whose delete request has succeeded, or has ended with the session.
    pub(crate) fn complete_release(&self, done: Done) {
        // Completing a release wakes its caller, so the mutex is unlocked first.
        let mut state = self.closing.0.lock();
        match &mut *state {
            State::Waiting(releases) => releases.push(done),
            State::Settled => {
                drop(state);
                drop(done);
            }
            State::Unconfirmed => {
                drop(state);
                done.failed(self.config.unavailable(None));
            }
        }
    }
}
