//! The steps by which a contender leaves: the handover in memory, and the janitor's deletes.

use zookeeper_client as zk;

use super::{
    Action, State,
    client::Client,
    contender::{Job, Own, Phase, WaiterStep},
    server::Name,
    setup::{Mutation, Setup},
};
use crate::store::zookeeper::errors::{self, ErrorClass};

impl State {
    pub(super) fn release_actions(&self, actions: &mut Vec<Action>) {
        for (who, contender) in self.contenders.iter().enumerate() {
            if matches!(contender.phase, Phase::Held(_) | Phase::Ended(_)) {
                actions.push(Action::Release(who));
            }
        }
        for (index, job) in self.jobs.iter().enumerate() {
            let client = usize::from(job.client);
            if self.server.is_alive(self.clients[client].session) && !self.is_disconnected(client) {
                actions.push(Action::Delete(index));
                if self.faults.breaks > 0 {
                    actions.push(Action::DeleteUnheard(index));
                }
            }
        }
    }

    /// Releases the lock of `who`, or finishes a hold that was already lost.
    pub(super) fn release(&mut self, setup: &Setup, who: usize) {
        let client = usize::from(setup.client_of[who]);
        match self.contenders[who].phase {
            Phase::Held(own) => {
                let passes_on = self.is_valid(client) || setup.has(Mutation::HandOverUnchecked);
                match self.neighbour_behind(setup, own.name) {
                    // Both contenders share a session, so one lease check covers both.
                    Some((next, its)) if passes_on => {
                        self.take_away(setup, who, own);
                        self.hold(next, its);
                    }
                    Some((next, its)) if setup.has(Mutation::HandOverByRevoked) => {
                        self.take_away(setup, who, own);
                        self.grant(setup, next, its);
                    }
                    _ => self.withdraw(setup, who, own),
                }
            }
            // The session or the node is gone, so there is nothing to delete.
            Phase::Ended(own) => {
                let next = self.neighbour_behind(setup, own.name);
                self.leave(who);
                if let Some((next, its)) = next
                    && setup.has(Mutation::HandOverByRevoked)
                {
                    self.grant(setup, next, its);
                }
                self.forget_neighbour(setup, who);
            }
            phase => unreachable!("{phase:?} holds nothing"),
        }
    }

    /// Removes `who` from the queue without a handover.
    pub(super) fn withdraw(&mut self, setup: &Setup, who: usize, own: Own) {
        let next = self.neighbour_behind(setup, own.name);
        self.take_away(setup, who, own);
        if let Some((next, its)) = next
            && setup.has(Mutation::HandOverByWaiter)
        {
            self.grant(setup, next, its);
        }
        self.forget_neighbour(setup, who);
    }

    /// Ends a hold whose session or node is gone. The time until its body stops matters only with
    /// handovers.
    pub(super) fn lose(&mut self, setup: &Setup, who: usize, own: Own) {
        self.contenders[who].phase = if setup.hand_over { Phase::Ended(own) } else { Phase::Done };
    }

    /// Marks the contender as done and schedules the delete of its node.
    pub(super) fn take_away(&mut self, setup: &Setup, who: usize, own: Own) {
        let index = usize::from(setup.client_of[who]);
        self.leave(who);
        let is_last = !setup.contenders_of(index).any(|other| self.is_present(other));
        let client = &mut self.clients[index];
        let with_directory = own.alone && is_last && client.directory_made == Some(own.directory);
        if with_directory {
            client.directory_is_missing();
        }
        self.jobs.push(Job { client: setup.client_of[who], name: own.name, with_directory });
    }

    /// Schedules the delete of a node that turned out to belong to another session.
    pub(super) fn take_away_stray(&mut self, client: usize, own: Own) {
        let client = u8::try_from(client).expect("there are three");
        self.jobs.push(Job { client, name: own.name, with_directory: false });
    }

    pub(super) fn leave(&mut self, who: usize) {
        self.contenders[who].phase = Phase::Done;
    }

    /// Returns whether the session counts `who` as a contender in the directory.
    pub(super) fn is_present(&self, who: usize) -> bool {
        matches!(self.contenders[who].phase, Phase::Birth { .. } | Phase::Queue { .. } | Phase::Held(_))
    }

    /// Executes a pending delete and delivers its reply.
    pub(super) fn delete(&mut self, index: usize) {
        let Some(mut job) = self.jobs.remove(index) else { return };
        self.hear_write(job.client.into());
        match self.server.delete(job.name, job.with_directory) {
            Ok(()) | Err((_, zk::Error::NoNode)) => {}
            Err((_, error)) => {
                debug_assert_eq!(errors::kind(&error), ErrorClass::Refusal);
                job.with_directory = false;
                self.jobs.push(job);
            }
        }
    }

    /// Executes a pending delete but loses its reply.
    pub(super) fn delete_unheard(&mut self, setup: &Setup, index: usize) {
        self.faults.breaks -= 1;
        let Some(mut job) = self.jobs.remove(index) else { return };
        // The client never learns the result.
        let _ = self.server.delete(job.name, job.with_directory);
        job.with_directory = false;
        self.jobs.push(job);
        self.reconnect(setup, job.client.into(), false);
    }

    /// Returns the predecessor of a new contender if it is in the same process and directory.
    /// Sequence numbers are consecutive until the counter overflows, so no node can be in between.
    pub(super) fn neighbour_before(&self, setup: &Setup, who: usize, own: Own) -> Option<Name> {
        if !setup.hand_over || own.name.sequence == i32::MAX || own.name.sequence < 0 {
            return None;
        }
        let client = usize::from(setup.client_of[who]);
        let mut before = setup.contenders_of(client).filter(|&other| other != who).filter_map(|other| {
            let its = match self.contenders[other].phase {
                Phase::Queue { own, .. } | Phase::Held(own) => own,
                Phase::Ended(own) if setup.has(Mutation::HandOverByRevoked) => own,
                _ => return None,
            };
            let is_same = its.directory == own.directory || setup.has(Mutation::HandOverByRevoked);
            let is_next = its.name.sequence.checked_add(1) == Some(own.name.sequence)
                || setup.has(Mutation::HandOverOverForeign) && its.name.sequence < own.name.sequence;
            (is_same && is_next).then_some(its.name)
        });
        before.next()
    }

    /// Returns the contender of the same process that waits in memory for `before`.
    fn neighbour_behind(&self, setup: &Setup, before: Name) -> Option<(usize, Own)> {
        let client = usize::from(setup.client_of[usize::from(before.who)]);
        setup.contenders_of(client).find_map(|who| match self.contenders[who].phase {
            Phase::Queue { own, turn: WaiterStep::Memory { before: its } } if its == before => {
                Some((who, own))
            }
            _ => None,
        })
    }

    /// Returns whether `name` belongs to a contender of `client` that is still in the queue.
    pub(super) fn is_in_memory(&self, setup: &Setup, client: usize, name: Name) -> bool {
        setup.contenders_of(client).any(|who| self.contenders[who].own().is_some_and(|own| own.name == name))
    }

    /// Makes the waiters whose in-memory predecessor has left list the directory.
    pub(super) fn forget_neighbour(&mut self, setup: &Setup, who: usize) {
        let client = usize::from(setup.client_of[who]);
        for behind in setup.contenders_of(client) {
            if let Phase::Queue { own, turn: WaiterStep::Memory { before } } = self.contenders[behind].phase
                && !self.is_in_memory(setup, client, before)
                && !(setup.has(Mutation::HandOverByRevoked) && self.is_ended(before))
            {
                self.contenders[behind].phase =
                    Phase::Queue { own, turn: WaiterStep::Look { synced: false } };
            }
        }
    }

    fn is_ended(&self, name: Name) -> bool {
        matches!(self.contenders[usize::from(name.who)].phase, Phase::Ended(own) if own.name == name)
    }

    /// Handles a client's deletes after a connection loss. They stay pending, unless the mutation
    /// drops them.
    pub(super) fn lose_deletes(&mut self, setup: &Setup, client: usize) {
        if setup.has(Mutation::DeleteOnce) {
            self.forget_deletes(client);
        }
    }

    /// Drops a client's pending deletes, as happens when its session ends.
    pub(super) fn forget_deletes(&mut self, client: usize) {
        self.jobs.retain(|job| usize::from(job.client) != client);
    }

    /// Returns whether a running client still uses `session`.
    pub(super) fn is_used(&self, session: u8) -> bool {
        let client = &self.clients[Client::of(session)];
        client.session == session && !client.crashed
    }
}
