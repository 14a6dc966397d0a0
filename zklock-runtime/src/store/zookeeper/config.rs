//! The settings of the ZooKeeper store.

use std::{sync::Arc, time::Duration};

use zookeeper_client as zk;

use super::{address::Address, mutex::unfair::time_slice::Limit, session::known_servers::Known};
use crate::{
    error::{Cause, Error},
    store::last_cause::LastCause,
};

/// The settings for connecting to an ensemble.
#[derive(Clone)]
pub(crate) struct Config {
    pub(crate) address: Address,
    /// The requested session timeout. The server may negotiate a different one.
    pub(crate) session_timeout: Duration,
    /// The name of this process, which is written into every lock node.
    pub(crate) identity: Arc<str>,
    /// Pairs of scheme and credentials, such as `digest` and `user:password`.
    pub(crate) auth: Vec<(String, Vec<u8>)>,
    pub(crate) acl: Acl,
    /// How long one process may keep an unfair lock while other processes may be waiting.
    pub(crate) share: Limit,
    /// How long a call waits for a session during an outage. With `None`, the call uses its whole
    /// wait time.
    pub(crate) outage_wait: Option<Duration>,
    pub(crate) known: Known,
    /// Why the last attempt to connect has failed. An answered heartbeat clears it.
    pub(crate) last_cause: LastCause,
}

/// The access control list of the nodes that a `Locks` creates on ZooKeeper.
///
/// Services that share a lock must be able to delete each other's directories. They must therefore
/// use the same setting, and with [`Creator`](Self::Creator) also the same credentials. The option
/// `acl` of the address takes precedence over this setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Acl {
    /// New nodes get the ACL of a protected chroot. Below an open or missing chroot, they are open.
    ///
    /// A chroot is protected unless every client has the WRITE, DELETE or ADMIN permission on it.
    /// Connecting fails with [`Error::Refused`] if this login cannot read that ACL in full, or could
    /// not create, write and delete nodes under it.
    #[default]
    Inherit,
    /// Every client has full access, even below a protected chroot.
    Open,
    /// Only clients that share an identity with this one have access. Its identities are the
    /// credentials given to [`LocksBuilder::auth`](crate::LocksBuilder::auth), its SASL user, and
    /// the subject of its client certificate. Operators with another login are locked out, and so is
    /// this service after its digest password has changed.
    Creator,
}

impl Config {
    /// Fails if the address asks for TLS or SASL, but zklock was built without that feature.
    pub(crate) fn check_features(&self) -> Result<(), Error> {
        let security = &self.address.security;
        let (what, feature) = if security.tls.is_some() && !cfg!(feature = "zookeeper-tls") {
            ("TLS", "zookeeper-tls")
        } else if security.sasl.is_some() && !cfg!(feature = "zookeeper-sasl") {
            ("SASL", "zookeeper-sasl")
        } else {
            return Ok(());
        };
        Err(Error::config(format!(
            "the ZooKeeper address asks for {what}; enable zklock's cargo feature `{feature}`"
        )))
    }

    /// Returns the servers that the address stands for at this moment.
    pub(crate) async fn servers(&self) -> Vec<String> {
        self.known.resolver.servers(&self.address).await
    }

    /// Records the error of an attempt to connect, for [`unanswered`](Self::unanswered).
    pub(crate) fn record_failure(&self, error: &Error) {
        self.last_cause.set(match error {
            Error::Unavailable { source, .. } => source.clone(),
            error => Some(Cause::new(error.clone())),
        });
    }

    /// Returns the error for a request that has given up waiting for a session or a reply.
    pub(crate) fn unanswered(&self) -> Error {
        Error::unavailable(self.address.servers(), Duration::ZERO, self.last_cause.get())
    }

    pub(crate) fn unavailable(&self, error: Option<zk::Error>) -> Error {
        Error::unavailable(self.address.servers(), Duration::ZERO, error.map(Cause::new))
    }
}

// `Debug` omits the credentials.
impl_debug!(Config, |config|
    address: config.address,
    session_timeout: config.session_timeout,
    identity: config.identity,
    acl: config.acl
);
