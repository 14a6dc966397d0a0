use std::fmt;

/// A root node for one test, which isolates the test from others on a shared server.
///
/// Created by [`ZooKeeper::chroot`](super::ZooKeeper::chroot). The node is not deleted when the
/// test ends, so it can be inspected for as long as the server runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chroot {
    servers: String,
    path: String,
}

impl Chroot {
    pub(crate) fn new(servers: impl Into<String>, path: impl Into<String>) -> Self {
        Self { servers: servers.into(), path: path.into() }
    }

    /// Returns the URL for zklock, such as `zk://127.0.0.1:23456/orders-1f3a`.
    pub fn url(&self) -> String {
        format!("zk://{self}")
    }

    /// Returns the connect string for a ZooKeeper client, such as `127.0.0.1:23456/orders-1f3a`.
    pub fn connect_string(&self) -> String {
        self.to_string()
    }

    /// Returns the absolute path of the node, such as `/orders-1f3a`.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the same node with a different server address, such as that of a
    /// [`Proxy`](crate::Proxy).
    #[must_use]
    pub fn via(&self, servers: impl fmt::Display) -> Self {
        Self { servers: servers.to_string(), path: self.path.clone() }
    }
}

impl fmt::Display for Chroot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.servers, self.path)
    }
}
