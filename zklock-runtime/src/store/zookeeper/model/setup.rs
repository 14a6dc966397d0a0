//! Describes an exploration: its contenders, the faults that may happen, and a deliberate bug.

/// The parameters of one state space.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) name: &'static str,
    /// The process, and so the session, of each contender.
    pub(super) client_of: [u8; 3],
    /// The number of contenders that take part.
    pub(super) contenders: usize,
    pub(super) faults: Faults,
    /// The next sequence number of an existing directory. With `None`, the directory does not exist
    /// at first.
    pub(super) counter: Option<i32>,
    /// Adjacent contenders of one process hand over the lock in memory.
    pub(super) hand_over: bool,
    pub(super) proof: Proof,
    pub(super) mutation: Option<Mutation>,
}

/// How many more times each fault may happen.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Faults {
    /// A connection breaks. Requests in flight may or may not be executed, and their replies are
    /// lost.
    pub(super) breaks: u8,
    /// Heartbeats go unanswered until the client's lease expires. The server may then end the
    /// session.
    pub(super) lapses: u8,
    /// A call is cancelled while it waits.
    pub(super) cancels: u8,
    /// A reconnect silently gives the client a different session.
    pub(super) changes: u8,
    /// A process crashes.
    pub(super) crashes: u8,
    /// A follower stops receiving new transactions.
    pub(super) lags: u8,
    /// A client's server is the leader and loses its followers, which elect a new leader.
    pub(super) deserts: u8,
}

/// How a client detects, after a reconnect, that its session has changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Proof {
    /// The client learns which session the connection is in, as the production code does.
    Identity,
    /// The client checks the owner of any ephemeral node of the connection.
    Owner,
    /// The client checks that the connection's session owns all its known nodes. Nodes with a lost
    /// create reply are not known, so one is adopted only if that session owns it.
    EveryNode,
    /// The client checks an arbitrary one of its known nodes. A deleted node proves nothing.
    SomeNode,
}

/// A deliberate bug. The model must find each one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mutation {
    /// The server may expire a session whose lease is still valid.
    NoMargin,
    /// A heartbeat counts even if a leader without followers answered it.
    AnswersCount,
    /// A grant does not check the lease.
    GrantWithoutValidity,
    /// A node that is found by its UUID is adopted, whichever session owns it.
    AdoptWithoutOwner,
    /// A found node is adopted if the original session owns it, although the proof does not check
    /// that session.
    AdoptForRecordedSession,
    /// After finding a stray node of another session, the client retries the create with the same
    /// UUID.
    StrayKeepsUuid,
    /// The client trusts a lagging server's listing when it searches for a node.
    NotThereWithoutSync,
    /// After a lost create reply, the client retries with a new UUID instead of searching for the
    /// node.
    LostCreateForgotten,
    /// The node of a cancelled call is not deleted.
    CancelledCreateForgotten,
    /// A delete is not retried.
    DeleteOnce,
    /// Sequence numbers are compared as text.
    SequencesAsText,
    /// Sequence numbers decide the order even after the server's counter has overflowed.
    NamesAtTheEnd,
    /// The waiter ignores a reply which says that the node it wants to watch is already gone.
    WatchUnread,
    /// A lost hold is handed over to the next sequence number, even in a recreated directory.
    HandOverByRevoked,
    /// A lost hold is handed over within its directory, and the successor does not check the lease.
    HandOverUnchecked,
    /// A waiter that withdraws hands over a lock that it does not hold.
    HandOverByWaiter,
    /// A contender waits in memory for an earlier one of its process, even if another process is in
    /// between.
    HandOverOverForeign,
}

impl Setup {
    /// Returns a setup of three processes with one contender each.
    pub(super) fn three_processes(name: &'static str, faults: Faults) -> Self {
        Self {
            name,
            client_of: [0, 1, 2],
            contenders: 3,
            faults,
            counter: None,
            hand_over: false,
            proof: Proof::Identity,
            mutation: None,
        }
    }

    /// Returns a setup with two contenders in one process and one in another.
    pub(super) fn two_processes(name: &'static str, faults: Faults) -> Self {
        Self { client_of: [0, 0, 1], ..Self::three_processes(name, faults) }
    }

    /// Enables the handover in memory.
    pub(super) fn handing_over(self) -> Self {
        Self { hand_over: true, ..self }
    }

    pub(super) fn of_two(self) -> Self {
        Self { contenders: 2, ..self }
    }

    pub(super) fn starting_at(self, counter: i32) -> Self {
        Self { counter: Some(counter), ..self }
    }

    pub(super) fn proving(self, proof: Proof) -> Self {
        Self { proof, ..self }
    }

    pub(super) fn broken(self, mutation: Mutation) -> Self {
        Self { mutation: Some(mutation), ..self }
    }

    pub(super) fn has(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    pub(super) fn contenders_of(&self, client: usize) -> impl Iterator<Item = usize> + use<> {
        let client_of = self.client_of;
        (0..client_of.len()).filter(move |&who| usize::from(client_of[who]) == client)
    }
}
