//! ZooKeeper as a fair queue sees it: one directory, its contenders, the sessions, and a follower
//! that may lag. Each function is one atomic step of the leader.

use zookeeper_client as zk;

use super::fixed::Fixed;

/// A transaction id. Only the order matters, so `State::normalize` renumbers the ids after each
/// step.
pub(super) type Zxid = u8;

/// A session id. Each client's sessions have increasing ids.
pub(super) type SessionId = u8;

/// The name of a contender's node, `_c_<uuid>-lock-<sequence>`. `who` and `attempt` stand for the
/// UUID.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Name {
    pub(super) who: u8,
    pub(super) attempt: u8,
    pub(super) sequence: i32,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Node {
    pub(super) name: Name,
    pub(super) owner: SessionId,
    pub(super) czxid: Zxid,
}

/// The children of the directory, in creation order.
pub(super) type Nodes = Fixed<Node, 8>;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Server {
    pub(super) zxid: Zxid,
    pub(super) directory: Option<Directory>,
    pub(super) nodes: Nodes,
    /// The children as the lagging follower sees them, if a follower is lagging.
    pub(super) lagging: Option<Nodes>,
    /// The lagging server is a leader without followers. It answers every request that needs no
    /// quorum, even for sessions that the other servers have expired.
    pub(super) is_deserted: bool,
    /// A bit set of the sessions that have not expired.
    pub(super) alive: u16,
    /// A bit set of the sessions whose clients still have a valid lease.
    pub(super) fresh: u16,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Directory {
    pub(super) made: Zxid,
    /// The sequence number for the next contender.
    pub(super) counter: i32,
}

/// The part of a create that the server refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Part {
    Directory,
    Contender,
}

impl Server {
    pub(super) fn new() -> Self {
        let nodes = Nodes::default();
        Self { zxid: 0, directory: None, nodes, lagging: None, is_deserted: false, alive: 0, fresh: 0 }
    }

    pub(super) fn open(&mut self, session: SessionId) {
        self.alive |= 1 << session;
        self.fresh |= 1 << session;
    }

    pub(super) fn is_alive(&self, session: SessionId) -> bool {
        self.alive & 1 << session != 0
    }

    pub(super) fn is_fresh(&self, session: SessionId) -> bool {
        self.fresh & 1 << session != 0
    }

    /// Lets enough time pass without a heartbeat for the client's lease to expire.
    pub(super) fn lapse(&mut self, session: SessionId) {
        self.fresh &= !(1 << session);
    }

    /// Renews the client's lease, as an answered heartbeat does.
    pub(super) fn confirm(&mut self, session: SessionId) {
        self.fresh |= 1 << session;
    }

    /// Expires a session and deletes its nodes in one transaction. The client is not notified.
    pub(super) fn expire(&mut self, session: SessionId) {
        self.alive &= !(1 << session);
        self.nodes.retain(|node| node.owner != session);
    }

    /// Returns whether the next contender may get an overflowed number. The counter sticks at its
    /// maximum, but wraps while another create is still being written.
    pub(super) fn may_pass_the_end(&self) -> bool {
        self.directory.is_some_and(|directory| directory.counter == i32::MAX)
            && self.nodes.iter().any(|node| node.name.sequence == i32::MAX)
    }

    /// Executes the multi that creates the directory (if `found`), creates the contender, and
    /// writes to the directory.
    pub(super) fn create(
        &mut self,
        (who, attempt): (u8, u8),
        owner: SessionId,
        found: bool,
        past_the_end: bool,
    ) -> Result<Node, (Part, zk::Error)> {
        if !self.is_alive(owner) {
            return Err((Part::Contender, zk::Error::SessionExpired));
        }
        let czxid = self.zxid + 1;
        match (found, self.directory) {
            (true, Some(_)) => return Err((Part::Directory, zk::Error::NodeExists)),
            (true, None) => self.directory = Some(Directory { made: czxid, counter: 0 }),
            (false, _) => {}
        }
        let Some(directory) = &mut self.directory else { return Err((Part::Contender, zk::Error::NoNode)) };
        let sequence = if past_the_end { directory.counter.wrapping_add(1) } else { directory.counter };
        // `DataTree.createNode` keeps the larger value, so the stored counter never wraps.
        directory.counter = directory.counter.max(sequence.wrapping_add(1));
        self.zxid = czxid;
        let node = Node { name: Name { who, attempt, sequence }, owner, czxid };
        self.nodes.push(node);
        Ok(node)
    }

    /// Atomically deletes a contender, and its directory if requested. The error includes the index
    /// of the failed operation.
    pub(super) fn delete(&mut self, name: Name, with_directory: bool) -> Result<(), (usize, zk::Error)> {
        if !self.nodes.iter().any(|node| node.name == name) {
            return Err((0, zk::Error::NoNode));
        }
        if with_directory && self.nodes.iter().any(|node| node.name != name) {
            return Err((1, zk::Error::NotEmpty));
        }
        self.nodes.retain(|node| node.name != name);
        if with_directory {
            self.directory = None;
        }
        Ok(())
    }

    /// Removes the empty directory, as the server does with containers.
    pub(super) fn sweep(&mut self) {
        self.directory = None;
    }

    pub(super) fn each_zxid(&mut self, f: &mut impl FnMut(&mut Zxid)) {
        if let Some(directory) = &mut self.directory {
            f(&mut directory.made);
        }
        for node in self.nodes.iter_mut() {
            f(&mut node.czxid);
        }
        for node in self.lagging.iter_mut().flat_map(Fixed::iter_mut) {
            f(&mut node.czxid);
        }
    }
}
