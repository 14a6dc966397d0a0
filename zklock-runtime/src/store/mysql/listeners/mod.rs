//! Wakes a waiter when the queue entry directly ahead of it, its *predecessor*, has been removed.
//!
//! MariaDB and MySQL have no notifications. Instead, a *listener* waits for the predecessor's
//! [entry lock](super::entry_locks) on a connection of its own. A connection can wait for only one lock, so
//! the listeners serve the nearest turns, and the process polls for its other paths.
//!
//! A wakeup only makes the driver ask for the waiter's status. A listener that fails therefore costs only
//! time. This file assigns the listeners, `task` does their I/O, and `budget` keeps them from taking
//! connections that the application needs.
//!
//! `KILL QUERY` could wake a waiter too, but a proxy that renumbers connections could pass that signal to
//! another statement.

mod budget;
mod task;

use std::{
    future::poll_fn,
    task::{Context, Poll},
    time::Duration,
};

use sqlx::{MySql as Db, mysql::MySqlRow};

use self::{
    budget::Budget,
    task::{Event, Task},
};
use super::entry_locks;
use crate::{
    background::clock::Tick,
    path::LockPath,
    store::{
        queue::server::{Batch, GrantState, Predecessor, Reply},
        sql::options::Options,
    },
    token::Ensemble,
};

/// The most connections that one `Locks` opens for wakeups.
const MAX_LISTENERS: usize = 2;

/// A process listens once it has begun this many waits, with less than `LONGEST_GAP` between any two. It stops
/// after a longer gap. An occasional wait, or a standby that waits for days, is not worth a connection.
const WAITS_IN_A_ROW: u32 = 3;
const LONGEST_GAP: Duration = Duration::from_secs(5);

/// A process logs in at most `MAX_LISTENERS` times within this period, because an account can have a quota of
/// logins, which the application's pool needs too.
const LOGIN_PERIOD: Duration = Duration::from_mins(10);

/// How often a process that keeps waiting reads its [`Budget`].
const BUDGET_INTERVAL: Duration = Duration::from_secs(2);

/// The listeners that belong to one lock connection. Dropping this value closes their connections.
#[derive(Default)]
pub(super) struct Listeners {
    open: Vec<Listener>,
    /// The predecessors whose locks were free. If such an entry is still there, it has no lock, for example
    /// because its connection has reached the limit on entry locks.
    released: Vec<Predecessor>,
    waits_in_a_row: u32,
    last_wait: Tick,
    budget: Option<Budget>,
    next_budget: Tick,
    /// The earliest time of each of the next logins.
    next_logins: [Tick; MAX_LISTENERS],
    /// Set after [`Event::Refused`]. It lasts until the next lock connection, whose own login has then succeeded.
    is_refused: bool,
}

struct Listener {
    task: Task,
    state: State,
}

enum State {
    Connecting,
    Idle,
    Waiting(Predecessor),
}

impl Listeners {
    /// Returns the query for the budget if `batch` should read it, and otherwise an empty string.
    pub(super) fn budget_query(&self, batch: &Batch) -> String {
        let is_due = self.keeps_waiting() && batch.concerns_grants() && Tick::now() >= self.next_budget;
        if is_due { Budget::query() } else { String::new() }
    }

    pub(super) fn on_budget(&mut self, row: &MySqlRow) {
        self.budget = Budget::read(row);
        self.next_budget = Tick::now() + BUDGET_INTERVAL;
    }

    fn keeps_waiting(&self) -> bool {
        self.waits_in_a_row >= WAITS_IN_A_ROW && self.last_wait.elapsed() < LONGEST_GAP
    }

    /// Counts `batch` as the start of a wait if it has added an entry behind another one.
    pub(super) fn on_reply(&mut self, batch: &Batch, reply: &Reply) {
        let mut behind =
            reply.statuses.iter().filter(|status| matches!(status.turn, GrantState::Behind { .. }));
        if !behind.any(|status| batch.joins.iter().any(|join| join.entry == status.entry && !join.is_try)) {
            return;
        }

        if self.last_wait.elapsed() >= LONGEST_GAP {
            self.waits_in_a_row = 0;
            self.budget = None;
        }
        self.waits_in_a_row = self.waits_in_a_row.saturating_add(1);
        self.last_wait = Tick::now();
    }

    /// Lets the idle listeners wait for some of the `predecessors`, and opens a listener if none is idle.
    /// Returns the paths for which a listener is waiting.
    pub(super) fn listen(
        &mut self,
        options: &Options<Db>,
        ensemble: Ensemble,
        predecessors: &[Predecessor],
    ) -> Vec<LockPath> {
        self.released.retain(|released| predecessors.iter().any(|other| other.is_same_entry(released)));
        let keeps_waiting = self.keeps_waiting();

        let mut paths = Vec::new();
        for predecessor in predecessors {
            // A wait cannot be cancelled. If the paths compete for the listeners, a distant turn would
            // therefore keep one away from several nearer turns.
            let is_wanted = keeps_waiting
                && (predecessor.is_in_first_turn || predecessors.len() <= MAX_LISTENERS)
                && !self.released.iter().any(|released| released.is_same_entry(predecessor));

            if self.keep_waiting(predecessor) || is_wanted && self.start_wait(options, ensemble, predecessor)
            {
                paths.push(predecessor.path.clone());
            }
        }
        paths
    }

    /// Returns whether a listener is already waiting for `predecessor`. That listener then serves the current
    /// waiter, which differs from the first one if that one has given up.
    fn keep_waiting(&mut self, predecessor: &Predecessor) -> bool {
        for listener in &mut self.open {
            if let State::Waiting(awaited) = &mut listener.state
                && awaited.is_same_entry(predecessor)
            {
                awaited.waiter = predecessor.waiter;
                return true;
            }
        }
        false
    }

    /// Returns whether an idle listener has begun to wait for `predecessor`.
    fn start_wait(&mut self, options: &Options<Db>, ensemble: Ensemble, predecessor: &Predecessor) -> bool {
        let pool_size = options.of_pool().get_max_connections();
        let Some(highest_peak) = self.budget.and_then(|budget| budget.highest_peak(pool_size)) else {
            return false;
        };

        if let Some(listener) = self.open.iter_mut().find(|listener| matches!(listener.state, State::Idle)) {
            listener.task.wait_for(entry_locks::name(ensemble, &predecessor.path, predecessor.ticket));
            listener.state = State::Waiting(predecessor.clone());
            return true;
        }

        let is_connecting = self.open.iter().any(|listener| matches!(listener.state, State::Connecting));
        if !is_connecting && self.open.len() < MAX_LISTENERS && self.reserve_login() {
            self.open.push(Listener {
                task: Task::spawn(options.quiet(), highest_peak),
                state: State::Connecting,
            });
        }
        false
    }

    /// Returns whether another listener may log in now, and if so, counts that login.
    fn reserve_login(&mut self) -> bool {
        let now = Tick::now();
        match self.next_logins.iter_mut().find(|next| **next <= now) {
            Some(next) if !self.is_refused => {
                *next = now + LOGIN_PERIOD;
                true
            }
            _ => false,
        }
    }

    /// Returns the id of the next waiter whose listener stops waiting, for whatever reason. This method is
    /// cancel safe.
    pub(super) async fn wakeup(&mut self) -> i64 {
        loop {
            let (index, event) = poll_fn(|context| self.poll_event(context)).await;
            let state = std::mem::replace(&mut self.open[index].state, State::Idle);

            match event {
                Event::Connected | Event::Released | Event::StillHeld => {}
                Event::Closed => drop(self.open.remove(index)),
                Event::Refused => {
                    self.open.remove(index);
                    self.is_refused = true;
                }
            }

            if let State::Waiting(predecessor) = state {
                let waiter = predecessor.waiter;
                if event == Event::Released {
                    self.released.push(predecessor);
                }
                return waiter;
            }
        }
    }

    /// Polls for an event, and returns it with the index of its listener.
    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<(usize, Event)> {
        for (index, listener) in self.open.iter_mut().enumerate() {
            if let Poll::Ready(event) = listener.task.poll_event(context) {
                return Poll::Ready((index, event));
            }
        }
        Poll::Pending
    }
}
