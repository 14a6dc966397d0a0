//! The steps of an acquire, mirroring `mutex::fair`.

use zookeeper_client as zk;

use super::{
    Action, State,
    contender::{Birth, Own, Phase, WaiterStep},
    decide::{Decision, decide},
    server::{Name, Node, Part},
    setup::{Mutation, Proof, Setup},
};
use crate::store::zookeeper::errors::{self, ErrorClass};

impl State {
    pub(super) fn acquire_actions(&self, setup: &Setup, actions: &mut Vec<Action>) {
        for (who, contender) in self.contenders.iter().enumerate() {
            let client = usize::from(setup.client_of[who]);
            let is_disconnected = self.is_disconnected(client);
            // Writes need a quorum (`is_alive`). Reads are also answered by an isolated leader
            // (`is_answered`).
            let is_alive = self.server.is_alive(self.clients[client].session) && !is_disconnected;
            let is_answered = is_alive || is_disconnected;
            match contender.phase {
                Phase::Idle if is_alive && self.may_start(setup, who) => actions.push(Action::Start(who)),
                Phase::Birth { step, .. } => match step {
                    Birth::Ask { .. } if is_alive => {
                        actions.push(Action::Execute(who));
                        if self.server.may_pass_the_end() {
                            actions.push(Action::ExecutePastTheEnd(who));
                        }
                    }
                    Birth::Find if is_alive => actions.push(Action::Execute(who)),
                    Birth::Ask { .. } | Birth::Find => {}
                    Birth::Made { .. } => actions.push(Action::Deliver(who)),
                },
                Phase::Queue { own, turn } => match turn {
                    WaiterStep::Look { .. } | WaiterStep::Transactions | WaiterStep::Watch { .. }
                        if is_answered =>
                    {
                        actions.push(Action::Execute(who));
                    }
                    WaiterStep::First
                    | WaiterStep::Next
                    | WaiterStep::Behind { .. }
                    | WaiterStep::Missing => {
                        actions.push(Action::Deliver(who));
                    }
                    WaiterStep::Unconfirmed if self.is_valid(client) => actions.push(Action::Deliver(who)),
                    WaiterStep::Waits { .. } | WaiterStep::Memory { .. }
                        if is_alive && !self.shows(client, own) =>
                    {
                        actions.push(Action::OwnGone(who));
                    }
                    _ => {}
                },
                Phase::Held(own) if is_alive && !self.shows(client, own) => {
                    actions.push(Action::OwnGone(who));
                }
                _ => {}
            }
            let waits =
                matches!(contender.phase, Phase::Birth { cancelled: false, .. } | Phase::Queue { .. });
            if waits && self.faults.cancels > 0 {
                actions.push(Action::Cancel(who));
            }
        }
    }

    /// Returns whether `who` may start. Unstarted contenders are interchangeable, so they start in
    /// index order to reduce the state space.
    fn may_start(&self, setup: &Setup, who: usize) -> bool {
        let are_separate = setup.client_of == [0, 1, 2];
        (0..who)
            .filter(|&other| are_separate || setup.client_of[other] == setup.client_of[who])
            .all(|other| self.contenders[other].has_started())
            || self.contenders[who].attempt > 0
    }

    pub(super) fn start(&mut self, setup: &Setup, who: usize) {
        let found = !self.clients[usize::from(setup.client_of[who])].directory_exists;
        self.contenders[who].phase = Phase::Birth { step: Birth::Ask { found }, cancelled: false };
    }

    /// Makes the server execute the pending request of `who`.
    pub(super) fn execute(&mut self, setup: &Setup, who: usize, past_the_end: bool) {
        let client = usize::from(setup.client_of[who]);
        match self.contenders[who].phase {
            Phase::Birth { step: Birth::Ask { found }, cancelled } => {
                self.create(setup, who, found, cancelled, past_the_end);
            }
            Phase::Birth { step: Birth::Find, cancelled } => self.find(setup, who, cancelled),
            Phase::Queue { own, turn } => {
                let (own, turn) = match turn {
                    WaiterStep::Look { synced } => self.look(setup, client, own, synced),
                    WaiterStep::Transactions => (own, self.ask_transactions(client, own)),
                    WaiterStep::Watch { before, next } => (own, self.watch(setup, client, before, next)),
                    turn => unreachable!("{turn:?} asks for nothing"),
                };
                self.contenders[who].phase = Phase::Queue { own, turn };
            }
            phase => unreachable!("{phase:?} asks for nothing"),
        }
    }

    fn create(&mut self, setup: &Setup, who: usize, found: bool, cancelled: bool, past_the_end: bool) {
        let client = usize::from(setup.client_of[who]);
        let attempt = self.contenders[who].attempt;
        let id = (u8::try_from(who).expect("there are three"), attempt);
        let created = self.server.create(id, self.clients[client].session, found, past_the_end);
        match created {
            Ok(node) => {
                let own = self.own(node);
                let alone = self.server.nodes.len() == 1;
                let own = Own { alone, ..own };
                self.contenders[who].phase = Phase::Birth { step: Birth::Made { own, alone }, cancelled };
            }
            Err((part, error)) => {
                debug_assert_eq!(errors::kind(&error), ErrorClass::Refusal);
                match part {
                    Part::Directory => self.clients[client].directory_exists = true,
                    Part::Contender => self.clients[client].directory_is_missing(),
                }
                self.create_again(setup, who, cancelled);
            }
        }
    }

    /// Retries a create that made no node, unless the call was cancelled.
    fn create_again(&mut self, setup: &Setup, who: usize, cancelled: bool) {
        if cancelled { self.leave(who) } else { self.start(setup, who) }
    }

    /// Handles a connection loss while `who` waits for the reply to its create.
    pub(super) fn lose_create(&mut self, setup: &Setup, who: usize, cancelled: bool) {
        match errors::kind(&zk::Error::ConnectionLoss) {
            ErrorClass::Unknown if setup.has(Mutation::LostCreateForgotten) => {
                if cancelled {
                    self.leave(who);
                } else {
                    self.contenders[who].restart();
                }
            }
            ErrorClass::Unknown => self.contenders[who].phase = Phase::Birth { step: Birth::Find, cancelled },
            // The caller gets an error.
            ErrorClass::Refusal | ErrorClass::SessionOver => self.leave(who),
        }
    }

    /// Searches for the node of a create that got no reply.
    fn find(&mut self, setup: &Setup, who: usize, cancelled: bool) {
        let client = usize::from(setup.client_of[who]);
        if self.clients[client].at_follower && !setup.has(Mutation::NotThereWithoutSync) {
            self.catch_up();
        }
        let attempt = self.contenders[who].attempt;
        let found = self
            .view(client)
            .iter()
            .find(|node| usize::from(node.name.who) == who && node.name.attempt == attempt)
            .copied();
        self.note_read(client);
        let Some(node) = found else { return self.create_again(setup, who, cancelled) };
        let own = self.own(node);
        let is_ours = match (setup.mutation, setup.proof) {
            (Some(Mutation::AdoptWithoutOwner), _) => true,
            (Some(Mutation::AdoptForRecordedSession), _) => node.owner == self.clients[client].recorded,
            (_, Proof::EveryNode) => node.owner == self.clients[client].session,
            // Compare with the id from the first connection. `prove` checks separately that the
            // connection is still in that session.
            _ => self.clients[client].recorded == node.owner,
        };
        if is_ours {
            self.born(setup, who, own, false, cancelled);
        } else {
            self.take_away_stray(client, own);
            if cancelled || setup.has(Mutation::StrayKeepsUuid) {
                self.create_again(setup, who, cancelled);
            } else {
                // Use a new UUID. With the old one, the stray would be found again, and its delete
                // could hit the new node.
                self.contenders[who].restart();
            }
        }
    }

    fn own(&self, node: Node) -> Own {
        let directory = self.server.directory.map_or(0, |directory| directory.made);
        Own { name: node.name, czxid: node.czxid, directory, alone: false }
    }

    /// Delivers the pending reply to `who`.
    pub(super) fn deliver(&mut self, setup: &Setup, who: usize) {
        let client = usize::from(setup.client_of[who]);
        match self.contenders[who].phase {
            Phase::Birth { step: Birth::Made { own, alone }, cancelled } => {
                if self
                    .server
                    .lagging
                    .is_some_and(|lagging| !lagging.iter().any(|node| node.name == own.name))
                {
                    self.hear_write(client);
                }
                self.born(setup, who, own, alone, cancelled);
            }
            Phase::Queue { own, turn: WaiterStep::First | WaiterStep::Next } => self.grant(setup, who, own),
            Phase::Queue { own, turn: WaiterStep::Unconfirmed } => {
                self.contenders[who].phase = Phase::Queue { own, turn: WaiterStep::Look { synced: false } };
            }
            Phase::Queue { own, turn: WaiterStep::Behind { before, next } } => {
                let is_local = setup.hand_over && self.is_in_memory(setup, client, before);
                let turn =
                    if is_local { WaiterStep::Memory { before } } else { WaiterStep::Watch { before, next } };
                self.contenders[who].phase = Phase::Queue { own, turn };
            }
            Phase::Queue { turn: WaiterStep::Missing, .. } => self.own_gone(setup, who),
            phase => unreachable!("{phase:?} waits for no answer"),
        }
    }

    /// Continues after `who` has learned that its node exists.
    fn born(&mut self, setup: &Setup, who: usize, own: Own, alone: bool, cancelled: bool) {
        let client = &mut self.clients[usize::from(setup.client_of[who])];
        client.directory_exists = true;
        if own.directory == own.czxid {
            client.directory_made = Some(own.directory);
        }
        if cancelled {
            if setup.has(Mutation::CancelledCreateForgotten) {
                self.leave(who);
            } else {
                self.take_away(setup, who, own);
            }
        } else if alone {
            self.grant(setup, who, own);
        } else {
            let turn = match self.neighbour_before(setup, who, own) {
                Some(before) => WaiterStep::Memory { before },
                None => WaiterStep::Look { synced: false },
            };
            self.contenders[who].phase = Phase::Queue { own, turn };
        }
    }

    /// Grants the lock to `who` if its session's lease is valid now.
    pub(super) fn grant(&mut self, setup: &Setup, who: usize, own: Own) {
        let is_valid = self.is_valid(setup.client_of[who].into());
        if is_valid || setup.has(Mutation::GrantWithoutValidity) {
            self.hold(who, own);
        } else {
            self.contenders[who].phase = Phase::Queue { own, turn: WaiterStep::Unconfirmed };
        }
    }

    pub(super) fn hold(&mut self, who: usize, own: Own) {
        self.regressed |= own.czxid <= self.granted;
        self.granted = own.czxid;
        self.contenders[who].phase = Phase::Held(own);
    }

    /// Lists the directory and decides the contender's next step.
    fn look(&mut self, setup: &Setup, client: usize, mut own: Own, synced: bool) -> (Own, WaiterStep) {
        if synced && self.clients[client].at_follower && !self.server.is_deserted {
            self.catch_up();
        }
        self.note_read(client);
        let nodes = *self.view(client);
        own.alone = nodes.len() <= 1;
        let turn = match decide(setup.mutation, &nodes, own.name, false) {
            Decision::First => WaiterStep::First,
            Decision::Unclear => WaiterStep::Transactions,
            Decision::Behind { before, next } => WaiterStep::Behind { before, next },
            Decision::Missing if synced => WaiterStep::Missing,
            Decision::Missing => WaiterStep::Look { synced: true },
        };
        (own, turn)
    }

    fn ask_transactions(&mut self, client: usize, own: Own) -> WaiterStep {
        self.note_read(client);
        match decide(None, self.view(client), own.name, true) {
            Decision::First => WaiterStep::First,
            Decision::Behind { before, next } => WaiterStep::Behind { before, next },
            Decision::Missing | Decision::Unclear => WaiterStep::Look { synced: true },
        }
    }

    /// Reads and watches the predecessor's node in one step.
    fn watch(&mut self, setup: &Setup, client: usize, before: Name, next: bool) -> WaiterStep {
        self.note_read(client);
        let is_there = self.view(client).iter().any(|node| node.name == before);
        if is_there || setup.has(Mutation::WatchUnread) {
            WaiterStep::Waits { before, next, armed: is_there }
        } else if next && setup.hand_over {
            WaiterStep::Next
        } else {
            WaiterStep::Look { synced: false }
        }
    }

    /// Handles the deletion or replacement of the node of `who`.
    pub(super) fn own_gone(&mut self, setup: &Setup, who: usize) {
        match self.contenders[who].phase {
            Phase::Held(own) => self.lose(setup, who, own),
            _ => self.contenders[who].restart(),
        }
        self.forget_neighbour(setup, who);
    }

    /// Cancels the call of `who`.
    pub(super) fn cancel(&mut self, setup: &Setup, who: usize) {
        self.faults.cancels -= 1;
        match self.contenders[who].phase {
            Phase::Birth { step, .. } => self.contenders[who].phase = Phase::Birth { step, cancelled: true },
            Phase::Queue { own, .. } => self.withdraw(setup, who, own),
            phase => unreachable!("{phase:?} does not wait"),
        }
    }

    fn shows(&self, client: usize, own: Own) -> bool {
        self.view(client).iter().any(|node| node.name == own.name && node.czxid == own.czxid)
    }

    /// Records that a client received the reply to a write. Its server has then applied that write
    /// and all earlier ones.
    pub(super) fn hear_write(&mut self, client: usize) {
        if self.clients[client].at_follower {
            self.catch_up();
        } else {
            self.clients[client].ahead = self.server.lagging.is_some();
        }
    }

    /// Records a read from the leader. A lagging follower refuses a client that has seen newer
    /// data.
    fn note_read(&mut self, client: usize) {
        if !self.clients[client].at_follower
            && self.server.lagging.is_some_and(|lagging| lagging != self.server.nodes)
        {
            self.clients[client].ahead = true;
        }
    }
}
