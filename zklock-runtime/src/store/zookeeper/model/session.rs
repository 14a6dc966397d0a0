//! The supervisor's steps, and the faults of sessions and connections.

use zookeeper_client as zk;

use super::{
    Action, State,
    client::Client,
    contender::{Birth, Phase, WaiterStep},
    server::SessionId,
    setup::{Mutation, Proof, Setup},
};
use crate::store::zookeeper::errors::{self, ErrorClass};

impl State {
    pub(super) fn session_actions(&self, setup: &Setup, actions: &mut Vec<Action>) {
        for (index, client) in self.clients.iter().enumerate() {
            if client.crashed || setup.contenders_of(index).next().is_none() {
                continue;
            }
            let is_disconnected = self.is_disconnected(index);
            if !self.server.is_alive(client.session) {
                // An isolated leader does not know of the expiry. The client learns of it only
                // after moving to another server.
                if !is_disconnected {
                    actions.push(Action::Learn(index));
                }
                continue;
            }
            if is_disconnected {
                // A heartbeat needs a quorum to count, so this client cannot renew its lease.
            } else if client.unproven {
                actions.push(Action::Prove(index));
            } else if !self.server.is_fresh(client.session) {
                actions.push(Action::Confirm(index));
            }
            // Faults have no effect on a client without contenders or pending deletes.
            if !self.is_engaged(setup, index) {
                continue;
            }
            if self.faults.breaks > 0 {
                actions.push(Action::Break { client: index, to_follower: false });
                if self.server.lagging.is_some() && !client.ahead && !client.at_follower {
                    actions.push(Action::Break { client: index, to_follower: true });
                }
            }
            if self.faults.deserts > 0 && self.server.lagging.is_none() {
                actions.push(Action::Desert(index));
            }
            if self.faults.changes > 0 {
                actions.push(Action::Change(index));
            }
            if self.faults.crashes > 0 {
                actions.push(Action::Crash(index));
            }
        }
        for session in 0..16 {
            let client = Client::of(session);
            if !self.server.is_alive(session) || setup.contenders_of(client).next().is_none() {
                continue;
            }
            let is_used = self.is_used(session);
            if self.server.is_fresh(session) {
                // A client's older sessions had their last heartbeats earlier, so their leases
                // expire first.
                let is_next = Client::earlier(session).all(|earlier| !self.server.is_fresh(earlier));
                if is_next && (!is_used || self.faults.lapses > 0 && self.is_engaged(setup, client)) {
                    actions.push(Action::Lapse(session));
                }
            }
            let has_lapsed = !self.server.is_fresh(session);
            let is_believed = setup.has(Mutation::AnswersCount) && self.is_disconnected(client);
            let may_end = if is_used && (setup.has(Mutation::NoMargin) || is_believed) {
                has_lapsed || self.faults.lapses > 0 && self.is_engaged(setup, client)
            } else {
                has_lapsed
            };
            if may_end {
                actions.push(Action::Expire(session));
            }
        }
    }

    /// Returns whether the client's lease is still valid by its own clock.
    pub(super) fn is_valid(&self, client: usize) -> bool {
        self.server.is_fresh(self.clients[client].valid_by)
    }

    fn is_engaged(&self, setup: &Setup, client: usize) -> bool {
        self.jobs.iter().any(|job| usize::from(job.client) == client)
            || setup.contenders_of(client).any(|who| {
                self.contenders[who].has_started()
                    && !matches!(self.contenders[who].phase, Phase::Done | Phase::Ended(_))
            })
    }

    pub(super) fn lapse(&mut self, session: SessionId) {
        if self.is_used(session) {
            self.faults.lapses -= 1;
        }
        self.server.lapse(session);
    }

    pub(super) fn expire(&mut self, session: SessionId) {
        if self.is_used(session) && self.server.is_fresh(session) {
            // Only a mutation lets the server expire a session whose lease is valid.
            self.faults.lapses -= 1;
        }
        self.server.expire(session);
    }

    pub(super) fn confirm(&mut self, client: usize) {
        let client = &mut self.clients[client];
        client.valid_by = client.session;
        self.server.confirm(client.session);
    }

    /// Breaks and restores a client's connection. Replies in flight are lost and requests are
    /// repeated. The library restores its watches in the same step.
    pub(super) fn reconnect(&mut self, setup: &Setup, client: usize, to_follower: bool) {
        self.clients[client].at_follower = to_follower;
        for who in setup.contenders_of(client) {
            match self.contenders[who].phase {
                Phase::Birth { step: Birth::Ask { .. } | Birth::Made { .. }, cancelled } => {
                    self.lose_create(setup, who, cancelled);
                }
                Phase::Queue {
                    own,
                    turn: WaiterStep::First | WaiterStep::Behind { .. } | WaiterStep::Missing,
                } => {
                    self.contenders[who].phase =
                        Phase::Queue { own, turn: WaiterStep::Look { synced: false } };
                }
                _ => {}
            }
        }
        self.lose_deletes(setup, client);
    }

    /// Reconnects the client, silently giving it a different session.
    pub(super) fn change(&mut self, setup: &Setup, client: usize) {
        self.faults.changes -= 1;
        self.clients[client].session += 1;
        self.clients[client].unproven = true;
        self.server.open(self.clients[client].session);
        self.reconnect(setup, client, false);
    }

    /// Checks whether the connection is still in the session that created our nodes.
    pub(super) fn prove(&mut self, setup: &Setup, client: usize) {
        let session = self.clients[client].session;
        let has_changed = match setup.proof {
            Proof::Identity | Proof::Owner => {
                let Client { recorded, .. } = self.clients[client];
                let has_witness = setup.proof == Proof::Identity && session == recorded;
                let any = self.server.nodes.iter().map(|node| node.owner).find(|&owner| owner == session);
                let owner = if has_witness { Some(recorded) } else { any };
                owner != Some(recorded)
            }
            Proof::EveryNode => !setup.contenders_of(client).all(|who| self.is_nothing_or_of(who, session)),
            Proof::SomeNode => {
                // The client could ask about any of its nodes, so assume that it picks one which
                // hides the change.
                let owners: Vec<_> =
                    setup.contenders_of(client).filter_map(|who| self.owner_of(who)).collect();
                !owners.is_empty() && !owners.contains(&session)
            }
        };
        if has_changed {
            self.start_over(setup, client);
        } else {
            self.clients[client].unproven = false;
            self.confirm(client);
        }
    }

    fn is_nothing_or_of(&self, who: usize, session: SessionId) -> bool {
        self.contenders[who].own().is_none() || self.owner_of(who) == Some(session)
    }

    /// Returns the session that owns a contender's node.
    fn owner_of(&self, who: usize) -> Option<SessionId> {
        let name = self.contenders[who].own()?.name;
        self.server.nodes.iter().find(|node| node.name == name).map(|node| node.owner)
    }

    /// Ends a client's session. All its holds end, and its waiters start again on the next session.
    pub(super) fn start_over(&mut self, setup: &Setup, client: usize) {
        if errors::kind(&zk::Error::SessionExpired) != ErrorClass::SessionOver {
            return;
        }
        let before = self.clients[client];
        self.clients[client] = before.anew();
        self.server.open(self.clients[client].session);
        // The library closes the session that its connection is in. The client no longer relies on
        // the original session, so the server may expire that one at any time.
        if before.session != before.recorded {
            self.server.expire(before.session);
        }
        self.server.lapse(before.session);
        self.server.lapse(before.recorded);
        self.forget_deletes(client);
        for who in setup.contenders_of(client) {
            match self.contenders[who].phase {
                Phase::Birth { cancelled: true, .. } => self.leave(who),
                Phase::Birth { .. } | Phase::Queue { .. } => self.contenders[who].restart(),
                Phase::Held(own) => self.lose(setup, who, own),
                Phase::Idle | Phase::Ended(_) | Phase::Done => {}
            }
        }
    }

    /// Retires a client that has finished. Any nodes that it left behind go when their session
    /// expires.
    pub(super) fn close(&mut self, client: usize) {
        let session = self.clients[client].session;
        self.clients[client] =
            Client { crashed: true, ..Client::new(u8::try_from(client).expect("there are three")) };
        for session in 0..=session {
            if Client::of(session) == client && !self.server.nodes.iter().any(|node| node.owner == session) {
                self.server.expire(session);
                self.server.lapse(session);
            }
        }
    }

    pub(super) fn crash(&mut self, setup: &Setup, client: usize) {
        self.faults.crashes -= 1;
        self.clients[client].crashed = true;
        self.server.lapse(self.clients[client].session);
        self.forget_deletes(client);
        for who in setup.contenders_of(client) {
            self.leave(who);
        }
    }
}
