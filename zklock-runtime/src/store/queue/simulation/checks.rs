//! The promises that the simulation checks, as the callers and the server can observe them.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock, Weak},
};

use super::{PROCESSES, SESSION_TIMEOUT, Simulation, World, server::Rows};
use crate::{background::clock::Tick, hold::Hold, kind::Kind, store::queue::shared::Shared};

/// The function name of each call, by which the checks recognize its entries on the server.
static NAMES: LazyLock<Vec<String>> = LazyLock::new(|| (0..10_000).map(|id| format!("call {id}")).collect());

#[derive(Debug, Default)]
pub(super) struct Checks {
    /// The calls that are waiting or holding, by the order in which they started.
    calls: BTreeMap<usize, Active>,
    last_call: usize,
    /// When the server last lost rows. The checks are suspended for one session timeout after that,
    /// because holders need that long to notice.
    rows_lost: Option<Tick>,
    /// When queue entries were last removed by something other than their own process. Their
    /// waiters then join again at the back of the queue, which changes the order.
    entries_lost: Option<Tick>,
    /// Whether the faults have ended and the tasks start no more calls.
    pub(super) is_calm: bool,
    /// The number of processes whose tasks have all finished.
    pub(super) resting: usize,
    pub(super) grants: u64,
    pub(super) violation: Option<String>,
}

#[derive(Debug)]
struct Active {
    process: Weak<Shared>,
    path: &'static str,
    kind: Kind,
    since: Tick,
    hold: Option<Weak<Hold>>,
}

/// Registers a call with the checks for as long as it exists.
pub(super) struct Call<'a> {
    simulation: &'a Simulation,
    id: usize,
}

impl<'a> Call<'a> {
    pub(super) fn start(
        simulation: &'a Simulation,
        process: &Arc<Shared>,
        path: &'static str,
        kind: Kind,
    ) -> Self {
        let checks = &mut simulation.world().checks;
        checks.last_call += 1;
        let active = Active { process: Arc::downgrade(process), path, kind, since: Tick::now(), hold: None };
        checks.calls.insert(checks.last_call, active);
        Self { simulation, id: checks.last_call }
    }

    pub(super) fn name(&self) -> &'static str {
        &NAMES[self.id]
    }

    pub(super) fn granted(&self, hold: &Arc<Hold>) {
        let World { checks, rows, .. } = &mut *self.simulation.world();
        checks.grants += 1;
        checks.calls.get_mut(&self.id).unwrap().hold = Some(Arc::downgrade(hold));
        checks.check_holders();
        checks.check_order(self.id, rows);
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.simulation.world().checks.calls.remove(&self.id);
    }
}

impl Checks {
    pub(super) fn on_rows_lost(&mut self) {
        self.rows_lost = Some(Tick::now());
        self.entries_lost = Some(Tick::now());
    }

    pub(super) fn on_session_ended(&mut self) {
        self.entries_lost = Some(Tick::now());
    }

    fn is_suspended(&self) -> bool {
        self.rows_lost.is_some_and(|lost| lost.elapsed() < SESSION_TIMEOUT)
    }

    /// Checks mutual exclusion (G1): all calls that believe that they hold the same path must have
    /// compatible kinds of lock.
    pub(super) fn check_holders(&mut self) {
        let holds = |call: &&Active| {
            call.hold.as_ref().and_then(Weak::upgrade).is_some_and(|hold| hold.status().is_ok())
        };
        let holders: Vec<_> = self.calls.values().filter(holds).collect();
        let conflict = holders.iter().find(|call| {
            let on_path = || holders.iter().filter(|other| other.path == call.path);
            !call
                .kind
                .may_hold(on_path().count() - 1, on_path().all(|other| other.kind.shares_with(call.kind)))
        });
        if let Some(call) = conflict
            && !self.is_suspended()
        {
            let violation = format!("G1: too many holders of {}", call.path);
            self.violation.get_or_insert(violation);
        }
    }

    /// G9: a fair exclusive call is not granted while an earlier fair call still waits. A call is
    /// earlier if its entry has a lower ticket, or if the same process started it first.
    fn check_order(&mut self, id: usize, rows: &Rows) {
        let granted = &self.calls[&id];
        if self.is_suspended() || !granted.kind.is_fair() || granted.kind.is_shared() {
            return;
        }
        let ticket = |id: usize| {
            rows.entries.iter().rfind(|entry| entry.function == NAMES[id]).map(|entry| entry.ticket)
        };
        let overtaken = self.calls.iter().find(|&(&other, call)| {
            let was_undisturbed = self.entries_lost.is_none_or(|lost| lost + SESSION_TIMEOUT < call.since);
            let is_earlier = ticket(other).is_some_and(|theirs| Some(theirs) < ticket(id))
                || other < id && call.process.ptr_eq(&granted.process) && was_undisturbed;
            call.path == granted.path && call.kind.is_fair() && call.hold.is_none() && is_earlier
        });
        if let Some((other, _)) = overtaken {
            let violation = format!("G9: call {id} overtook call {other}");
            self.violation.get_or_insert(violation);
        }
    }

    /// Reports why the processes did not come to rest after the faults had ended.
    pub(super) fn fail_at_the_end(&mut self, rows: &Rows) {
        let is_orphan = |function: &str| !self.calls.keys().any(|id| NAMES[*id] == function);
        let problem =
            if rows.entries.iter().any(|entry| is_orphan(&entry.function)) || self.resting == PROCESSES {
                "G8 or G5: a finished call or a dead process has left rows"
            } else {
                "G5: a call still waits although all holders have returned"
            };
        self.violation.get_or_insert(format!("{problem}: {rows:?}"));
    }
}
