//! The state of a process, as its supervisor and the client library keep it.

use super::server::{SessionId, Zxid};

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "facts that do not depend on each other")]
pub(super) struct Client {
    /// The session that the connection is actually in.
    pub(super) session: SessionId,
    /// The session that was first opened, whose id the library keeps reporting.
    pub(super) recorded: SessionId,
    /// The session whose heartbeats the lease depends on.
    pub(super) valid_by: SessionId,
    /// The client has reconnected, but has not yet proven that its session is unchanged.
    pub(super) unproven: bool,
    pub(super) at_follower: bool,
    /// The client has seen newer data than the lagging follower, which therefore refuses it.
    pub(super) ahead: bool,
    pub(super) crashed: bool,
    /// What the client's `Directories` cache knows about the directory.
    pub(super) directory_exists: bool,
    pub(super) directory_made: Option<Zxid>,
}

impl Client {
    /// An upper bound for the number of sessions that one client uses.
    const SESSIONS: SessionId = 5;

    pub(super) fn new(index: u8) -> Self {
        Self::in_session(index * Self::SESSIONS)
    }

    /// Returns this client in its next session, with nothing cached.
    pub(super) fn anew(&self) -> Self {
        Self::in_session(self.session + 1)
    }

    fn in_session(session: SessionId) -> Self {
        Self {
            session,
            recorded: session,
            valid_by: session,
            unproven: false,
            at_follower: false,
            ahead: false,
            crashed: false,
            directory_exists: false,
            directory_made: None,
        }
    }

    /// Returns the index of the client that opened `session`.
    pub(super) fn of(session: SessionId) -> usize {
        usize::from(session / Self::SESSIONS)
    }

    /// Returns the sessions that the same client opened before `session`.
    pub(super) fn earlier(session: SessionId) -> std::ops::Range<SessionId> {
        session / Self::SESSIONS * Self::SESSIONS..session
    }

    pub(super) fn directory_is_missing(&mut self) {
        self.directory_exists = false;
        self.directory_made = None;
    }
}
