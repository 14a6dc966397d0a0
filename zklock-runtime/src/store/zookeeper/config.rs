use std::{fmt, sync::Arc, time::Duration};

use zookeeper_client as zk;

use super::{address::Address, known::Known, share::Limit};
use crate::error::{Cause, Error};

/// How to connect.
#[derive(Clone)]
pub(crate) struct Config {
    pub(crate) address: Address,
    /// What is asked for; the server may give another.
    pub(crate) session_timeout: Duration,
    /// Who we are, written into every node.
    pub(crate) identity: Arc<str>,
    /// Scheme and credentials, such as `digest` and `user:password`.
    pub(crate) auth: Vec<(String, Vec<u8>)>,
    pub(crate) acl: Acl,
    /// For how long an unfair lock stays with one process while others may be waiting for it.
    pub(crate) share: Limit,
    /// How long a call waits for a session while there is none; `None` for as long as it waits for the lock.
    pub(crate) outage_wait: Option<Duration>,
    pub(crate) known: Known,
}

/// Who may use the nodes that a `Locks` makes on a server.
///
/// All services that share a lock must be able to delete each other's directories, so they need the same choice, and
/// with [`Creator`](Self::Creator) the same credentials.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Acl {
    /// Everybody, which is ZooKeeper's own default.
    #[default]
    Open,
    /// Whoever has the credentials that were given with [`LocksBuilder::auth`](crate::LocksBuilder::auth).
    Creator,
}

impl Config {
    pub(super) fn unavailable(&self, error: Option<zk::Error>) -> Error {
        Error::Unavailable {
            servers: self.address.servers(),
            waited: Duration::ZERO,
            source: error.map(Cause::new),
        }
    }
}

impl Acl {
    pub(super) fn acls(&self) -> zk::Acls<'_> {
        match self {
            Self::Open => zk::Acls::anyone_all(),
            Self::Creator => zk::Acls::creator_all(),
        }
    }
}

/// Without the credentials.
impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("address", &self.address)
            .field("session_timeout", &self.session_timeout)
            .field("identity", &self.identity)
            .field("acl", &self.acl)
            .finish_non_exhaustive()
    }
}
