//! Remembers what a pool's transactions look like, so that BEGIN and the fence row can share one message.
//!
//! sqlx counts a transaction only if its own `begin` has sent the message, and that method discards all rows. The
//! shared message, or *shortcut*, therefore fails unless its results are those of the pool's previous transaction.
//! After such a *miss*, the call begins again in two steps. Only a pool whose transactions all look alike takes the
//! shortcut, because a miss costs a round trip, and PostgreSQL logs it as an error.
//!
//! See `TransactionManager::begin` in sqlx-postgres and sqlx-mysql 0.9.1.

use std::time::Duration;

use crate::{background::clock::Tick, sync::Mutex};

/// How long a pool does without the shortcut after an unusual transaction.
const PAUSE: Duration = Duration::from_mins(10);

/// The text that the server repeats in the error of a miss.
pub(super) const MISS: &str = "zklock begins this transaction again, and no action is needed";

/// What a pool expects of its next transaction.
pub(crate) struct Shortcut<Usual>(Mutex<State<Usual>>);

enum State<Usual> {
    Unknown,
    Usual(Usual),
    PausedUntil(Tick),
}

impl<Usual: Clone> Shortcut<Usual> {
    pub(super) fn usual(&self) -> Option<Usual> {
        let State::Usual(usual) = &*self.0.lock() else { return None };
        Some(usual.clone())
    }

    /// Expects `usual` from now on, unless the shortcut is paused.
    pub(super) fn expect(&self, usual: Usual) {
        let mut state = self.0.lock();
        if !matches!(*state, State::PausedUntil(end) if Tick::now() < end) {
            *state = State::Usual(usual);
        }
    }

    pub(super) fn pause(&self) {
        *self.0.lock() = State::PausedUntil(Tick::now() + PAUSE);
    }
}

impl<Usual> Default for Shortcut<Usual> {
    fn default() -> Self {
        Self(Mutex::new(State::Unknown))
    }
}

/// Returns whether `error` says that the results of the shortcut were not the usual ones.
pub(super) fn is_miss(error: &sqlx::Error) -> bool {
    error.as_database_error().is_some_and(|error| error.message().contains(MISS))
}
