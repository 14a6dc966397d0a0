//! An exhaustive model of the fair queue. It visits every interleaving of three contenders, the
//! server and the faults that a [`Setup`] allows, and [`check`]s G1, G8 and G9 in each state.
//!
//! The model calls the real code for decisions: `position` orders overflowed numbers, `names`
//! formats node names, and `errors` classifies errors. The steps that do I/O are written again
//! here, because real I/O cannot be rewound. [`server`] models ZooKeeper, [`client`] a process and
//! its session, and [`contender`] the phases of a call. [`acquire`], [`release`] and [`session`]
//! mirror the fair lock, the janitor with the handover, and the supervisor.
//!
//! **Time.** A session is *fresh* while its client's lease is valid, and the server expires only
//! sessions that are not fresh. The lease's safety margin guarantees this. Without the margin
//! (`Mutation::NoMargin`), the model finds two holders.
//!
//! **Handover in memory** is explored twice. [`queue`] runs the real `Order`. `Setup::hand_over`
//! adds a simplified version to this model, where it meets all other faults:
//!
//! - A contender waits in memory if the previous sequence number in the same directory belongs to
//!   its own process.
//! - A valid hold passes to that contender while the delete is in flight. If the predecessor leaves
//!   in any other way, the contender asks the server.
//! - A waiter that was listed second is granted the lock when its predecessor's node goes, without
//!   another listing.
//!
//! A handover requires a valid hold and an unchanged directory, although either condition alone
//! would be enough. Without both, and without the lease check at the grant, the order or the tokens
//! break.
//!
//! **Silent session changes.** The modelled client detects a changed session before its heartbeats
//! count. The real one is stricter, and sends no request in a changed session.
//! The tests show how weaker proofs, from one or all of the known nodes, fail.
//!
//! **Not modelled:** several locks, ACLs, foreign children, several followers, partial catch-up of
//! the follower, and requests that outlive their connection. The server rejects such requests once
//! the session has moved to another connection.

mod acquire;
mod check;
mod client;
mod contender;
mod decide;
mod fixed;
mod locate;
mod queue;
mod release;
mod server;
mod session;
mod setup;
mod tests;

use self::{
    client::Client,
    contender::{Contender, Job, Phase, WaiterStep},
    fixed::Fixed,
    server::{Directory, Nodes, Server, SessionId, Zxid},
    setup::{Faults, Setup},
};

/// The complete state of the model at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct State {
    server: Server,
    clients: [Client; 3],
    contenders: [Contender; 3],
    jobs: Fixed<Job, 4>,
    faults: Faults,
    /// The token of the last grant.
    granted: Zxid,
    /// Some grant had a token that was not higher than the previous one.
    regressed: bool,
}

/// One step of the model. The numbers are indexes of contenders, clients, sessions or jobs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    Start(usize),
    /// The server executes a contender's request.
    Execute(usize),
    /// The server executes a create with an overflowed counter, while another create is still being
    /// written.
    ExecutePastTheEnd(usize),
    /// The reply reaches the contender.
    Deliver(usize),
    Cancel(usize),
    Release(usize),
    /// The watch on a contender's own node reports its deletion.
    OwnGone(usize),
    Delete(usize),
    /// The server executes a delete, but the reply is lost with the connection.
    DeleteUnheard(usize),
    Break {
        client: usize,
        to_follower: bool,
    },
    Change(usize),
    Prove(usize),
    Confirm(usize),
    Lapse(SessionId),
    Expire(SessionId),
    /// A client learns that its session has ended.
    Learn(usize),
    Crash(usize),
    /// A client's server is the leader, and loses its followers.
    Desert(usize),
    Lag,
    CatchUp,
    Sweep,
}

impl State {
    fn new(setup: &Setup) -> Self {
        let mut server = Server::new();
        server.directory = setup.counter.map(|counter| Directory { made: 0, counter });
        let clients = [0, 1, 2].map(Client::new);
        for client in &clients {
            server.open(client.session);
        }
        let mut contenders = [Contender::new(); 3];
        for absent in &mut contenders[setup.contenders..] {
            absent.phase = Phase::Done;
        }
        Self {
            server,
            clients,
            contenders,
            jobs: Fixed::default(),
            faults: setup.faults,
            granted: 0,
            regressed: false,
        }
    }

    /// Returns every action that is possible in this state.
    fn actions(&self, setup: &Setup) -> Vec<Action> {
        let mut actions = Vec::with_capacity(16);
        self.acquire_actions(setup, &mut actions);
        self.release_actions(&mut actions);
        self.session_actions(setup, &mut actions);
        let Server { directory, nodes, lagging, .. } = &self.server;
        if directory.is_some() && nodes.is_empty() {
            actions.push(Action::Sweep);
        }
        if lagging.is_some() {
            actions.push(Action::CatchUp);
        } else if self.faults.lags > 0 && self.faults.breaks > 0 {
            actions.push(Action::Lag);
        }
        actions
    }

    /// Returns whether `action` is normal progress, as opposed to a fault or a cancellation.
    fn is_fault_free(&self, action: Action) -> bool {
        match action {
            Action::Cancel(_)
            | Action::DeleteUnheard(_)
            | Action::Break { .. }
            | Action::Change(_)
            | Action::Crash(_)
            | Action::Desert(_)
            | Action::Lag => false,
            // An abandoned session sends no heartbeats, so its expiry is not a fault.
            Action::Lapse(session) | Action::Expire(session) => !self.is_used(session),
            _ => true,
        }
    }

    fn after(&self, setup: &Setup, action: Action) -> Self {
        let mut next = *self;
        match action {
            Action::Start(who) => next.start(setup, who),
            Action::Execute(who) => next.execute(setup, who, false),
            Action::ExecutePastTheEnd(who) => next.execute(setup, who, true),
            Action::Deliver(who) => next.deliver(setup, who),
            Action::OwnGone(who) => next.own_gone(setup, who),
            Action::Cancel(who) => next.cancel(setup, who),
            Action::Release(who) => next.release(setup, who),
            Action::Delete(job) => next.delete(job),
            Action::DeleteUnheard(job) => next.delete_unheard(setup, job),
            Action::Break { client, to_follower } => {
                next.faults.breaks -= 1;
                next.reconnect(setup, client, to_follower);
            }
            Action::Change(client) => next.change(setup, client),
            Action::Prove(client) => next.prove(setup, client),
            Action::Confirm(client) => next.confirm(client),
            Action::Lapse(session) => next.lapse(session),
            Action::Expire(session) => next.expire(session),
            Action::Learn(client) => next.start_over(setup, client),
            Action::Crash(client) => next.crash(setup, client),
            Action::Lag => {
                next.faults.lags -= 1;
                next.server.lagging = Some(next.server.nodes);
            }
            Action::Desert(client) => {
                next.faults.deserts -= 1;
                next.server.lagging = Some(next.server.nodes);
                next.server.is_deserted = true;
                next.clients[client].at_follower = true;
            }
            Action::CatchUp if next.server.is_deserted => next.step_down(setup),
            Action::CatchUp => next.catch_up(),
            Action::Sweep => next.server.sweep(),
        }
        next.fire_watches(setup);
        next.normalize(setup);
        next
    }

    /// Returns the directory's children as the client's server sees them.
    fn view(&self, client: usize) -> &Nodes {
        match &self.server.lagging {
            Some(lagging) if self.clients[client].at_follower => lagging,
            _ => &self.server.nodes,
        }
    }

    /// Returns whether the client's server is a leader that has lost its followers.
    fn is_disconnected(&self, client: usize) -> bool {
        self.server.is_deserted && self.clients[client].at_follower
    }

    /// Makes the isolated leader notice that it has no followers, and close its connections.
    fn step_down(&mut self, setup: &Setup) {
        self.server.is_deserted = false;
        for client in 0..self.clients.len() {
            if self.clients[client].at_follower {
                self.reconnect(setup, client, false);
            }
        }
        self.catch_up();
    }

    /// Brings the lagging follower up to date, as happens over time or on a `sync`.
    fn catch_up(&mut self) {
        self.server.lagging = None;
        for client in &mut self.clients {
            client.ahead = false;
        }
    }

    /// Fires each watch whose node is no longer visible on the server that the watching client
    /// uses.
    fn fire_watches(&mut self, setup: &Setup) {
        for who in 0..self.contenders.len() {
            if let Phase::Queue { own, turn: WaiterStep::Waits { before, next, armed: true } } =
                self.contenders[who].phase
                && !self.view(setup.client_of[who].into()).iter().any(|node| node.name == before)
            {
                let turn = if next && setup.hand_over {
                    WaiterStep::Next
                } else {
                    WaiterStep::Look { synced: false }
                };
                self.contenders[who].phase = Phase::Queue { own, turn };
            }
        }
    }

    /// Merges equivalent states. Renumbers the transactions from 1, and resets values that no later
    /// step reads.
    fn normalize(&mut self, setup: &Setup) {
        for client in 0..self.clients.len() {
            if !setup.contenders_of(client).any(|who| self.is_present(who)) {
                // This client has no contender left that could delete the directory.
                self.clients[client].directory_made = None;
            }
            if self.is_finished(setup, client) {
                self.close(client);
            }
        }
        if self.server.lagging.is_some()
            && !self.server.is_deserted
            && self.faults.breaks == 0
            && !self.clients.iter().any(|c| c.at_follower)
        {
            self.catch_up();
        }
        if self.server.lagging.is_none() && self.faults.lags == 0 {
            for client in &mut self.clients {
                client.at_follower = false;
            }
        }
        let mut seen = 0_u128;
        self.each_zxid(&mut |zxid| seen |= 1 << *zxid);
        self.each_zxid(&mut |zxid| {
            let before = seen & ((1 << *zxid) - 1) & !1;
            if *zxid > 0 {
                *zxid = Zxid::try_from(before.count_ones()).expect("there are 128 bits") + 1;
            }
        });
        let highest = u8::try_from((seen & !1).count_ones()).expect("there are 128 bits");
        self.server.zxid = highest;
    }

    /// Returns whether all of a client's contenders are done and its session has no nodes left.
    fn is_finished(&self, setup: &Setup, client: usize) -> bool {
        let Client { session, crashed, .. } = self.clients[client];
        setup.contenders_of(client).all(|who| self.contenders[who].phase == Phase::Done)
            && (crashed || !self.server.nodes.iter().any(|node| node.owner == session))
            && !self.jobs.iter().any(|job| usize::from(job.client) == client)
    }

    fn each_zxid(&mut self, f: &mut impl FnMut(&mut Zxid)) {
        self.server.each_zxid(f);
        for client in &mut self.clients {
            if let Some(made) = &mut client.directory_made {
                f(made);
            }
        }
        for contender in &mut self.contenders {
            contender.each_zxid(f);
        }
        f(&mut self.granted);
    }
}
