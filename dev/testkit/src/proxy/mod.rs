//! A TCP proxy that injects network faults between a client and a server.
//!
//! `Proxy` is the handle that tests use. It shares a `Link` with a listener task, which runs on the
//! background runtime in `thread`. For each client, `connection` forwards the bytes in both
//! directions and applies the active `faults`, such as delays and black holes.
//!
//! Faults that target a single request are rules. `request` describes which requests a rule
//! matches, `rule` counts the matches, and `conversation` parses the wire protocol to find the
//! request and its reply in the byte stream.

mod connection;
mod conversation;
mod faults;
mod link;
mod request;
mod rule;
mod thread;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::AbortHandle;

pub use self::faults::Direction;
use self::link::Link;
pub(crate) use self::link::Protocol;
pub use self::request::{Op, Request};
use self::rule::Action;
pub use self::rule::Rule;
use crate::error::Error;
use crate::port::Port;

/// A TCP proxy that injects faults on demand. Clients connect to the proxy instead of the server,
/// and it forwards all traffic until the test adds a fault.
///
/// There are two kinds of faults, and [`heal`](Self::heal) removes both:
///
/// - Network faults affect all traffic: [`cut`](Self::cut), [`refuse`](Self::refuse),
///   [`black_hole`](Self::black_hole), [`delay`](Self::delay) and
///   [`split_replies`](Self::split_replies).
/// - Rules affect a single ZooKeeper, PostgreSQL or MySQL request:
///   [`swallow_reply`](Self::swallow_reply), [`drop_request`](Self::drop_request),
///   [`hold_reply`](Self::hold_reply), [`hold_request`](Self::hold_request) and
///   [`interrupt`](Self::interrupt). Rules do not work on encrypted connections.
///
/// A fault is active as soon as the method returns. Each rule has a handle that reports when the
/// rule has fired, so tests do not need to sleep.
///
/// The proxy runs on a background thread, so it keeps working while the test's runtime is blocked.
/// Dropping the proxy closes its connections.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), zklock_testkit::Error> {
/// use zklock_testkit::{Op, Postgres, Proxy, Request, ZooKeeper};
///
/// // The lock is taken, but the client does not learn of it.
/// let zookeeper = ZooKeeper::shared().await?;
/// let proxy = Proxy::start(zookeeper.connect_string()).await?;
/// let lost = proxy.swallow_reply(Op::Create, 1);
/// println!("connect to {}", proxy.url(&zookeeper.url()));
/// # drop(lost);
/// // lost.fired().await?;
///
/// // The transaction is committed, but the client does not learn of it.
/// let url = Postgres::shared().await?.create_database("shop").await?;
/// let proxy = Proxy::start(&url).await?;
/// let lost = proxy.swallow_reply(Request::Commit, 1);
/// println!("connect to {}", proxy.url(&url));
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Proxy {
    link: Arc<Link>,
    port: Port,
    listener: AbortHandle,
}

impl Proxy {
    /// Starts a proxy in front of `target`, which is `host:port` or a URL that contains a host and
    /// port. The server need not be running yet, because the proxy connects to it separately for
    /// each client.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Io`] if no port is free or the proxy's thread cannot be started.
    pub async fn start(target: impl AsRef<str>) -> Result<Self, Error> {
        // Nothing here waits. The method is async so that this can change without breaking callers.
        std::future::ready(Self::between(server_in(target.as_ref()).1.to_owned(), Protocol::Clients)).await
    }

    pub(crate) fn between(target: String, speaks: Protocol) -> Result<Self, Error> {
        Self::on(Port::claim()?, target, speaks)
    }

    /// Starts a proxy on a port that the caller has already claimed.
    pub(crate) fn on(port: Port, target: String, speaks: Protocol) -> Result<Self, Error> {
        let runtime = thread::runtime().map_err(Error::io("starting a thread for proxies"))?;
        let link = Arc::new(Link::new(target, speaks));
        let listener = runtime.spawn(Arc::clone(&link).listen(port.number())).abort_handle();
        let proxy = Self { link, port, listener };
        proxy.wait_until_listening(true)?;
        Ok(proxy)
    }

    /// Returns the address that clients connect to.
    pub fn addr(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port.number()).into()
    }

    /// Returns `url` with its host and port replaced by the address of this proxy.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), zklock_testkit::Error> {
    /// let proxy = zklock_testkit::Proxy::start("127.0.0.1:5432").await?;
    /// let url = proxy.url("postgres://me:secret@127.0.0.1:5432/shop");
    /// assert_eq!(url, format!("postgres://me:secret@{}/shop", proxy.addr()));
    /// # Ok(())
    /// # }
    /// ```
    pub fn url(&self, url: &str) -> String {
        let (before, _, after) = server_in(url);
        format!("{before}{}{after}", self.addr())
    }

    /// Sends new connections to another server, like a virtual address after a failover.
    pub fn redirect(&self, target: &str) {
        self.link.target.send_replace(server_in(target).1.to_owned());
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        self.link.connections()
    }

    /// Returns how many connections the proxy has accepted since its start.
    pub fn accepted(&self) -> usize {
        self.link.accepted()
    }

    /// Closes all current connections on both sides and discards the data in transit. The
    /// connections are closed when this method returns. The proxy still accepts new connections.
    pub fn cut(&self) {
        // This fails only if the proxy's thread hangs, in which case the test fails anyway.
        let _ = self.link.cut();
    }

    /// Refuses new connections, as if no server were listening. Existing connections keep working.
    pub fn refuse(&self) {
        self.link.faults.send_modify(|faults| faults.refuse = true);
        let _ = self.link.wait_until_listening(false);
    }

    /// Blocks all traffic in the given direction, like a network that loses every packet.
    ///
    /// Connections stay open, and a close is not passed on. If traffic to the server is blocked, new
    /// connections do not reach it. After [`heal`](Self::heal), all blocked data is delivered,
    /// because TCP would have retransmitted it.
    pub fn black_hole(&self, direction: Direction) {
        self.link.faults.send_modify(|faults| faults.set_black_hole(direction));
    }

    /// Ends a [`black_hole`](Self::black_hole) and leaves all other faults active.
    pub fn let_through(&self) {
        self.link.faults.send_modify(faults::Faults::end_black_hole);
    }

    /// Delays traffic in the given direction without reordering it or limiting its throughput.
    /// Bytes that are already in transit keep their original delivery time.
    pub fn delay(&self, delay: Duration, direction: Direction) {
        self.link.faults.send_modify(|faults| faults.set_delay(delay, direction));
    }

    /// Delivers longer replies in pieces of `size` bytes, with a `pause` between them. Like the segments
    /// of a real network, the pieces ignore the protocol's packets. [`heal`](Self::heal) ends a pause.
    pub fn split_replies(&self, size: usize, pause: Duration) {
        self.link.faults.send_modify(|faults| faults.split_replies(faults::Split { size, pause }));
    }

    /// Removes all faults. The proxy accepts connections again, delivers the data that it held
    /// back, stops delaying traffic and discards the rules that have not fired.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Io`] if another process took the port while the proxy was refusing
    /// connections.
    pub fn heal(&self) -> Result<(), Error> {
        self.link.rules.clear();
        self.link.faults.send_modify(|faults| *faults = faults::Faults::default());
        self.wait_until_listening(true)
    }

    /// Forwards the `nth` matching request, waits for the server's reply, and then cuts the
    /// connection instead of forwarding the reply. The server has acted, but the client cannot know
    /// that.
    ///
    /// Requests are counted from 1, starting now, across all connections.
    ///
    /// On PostgreSQL, the proxy waits for the whole reply. On MySQL, it cuts at the first packet,
    /// which is the whole reply for a statement that returns no rows.
    pub fn swallow_reply(&self, request: impl Into<Request>, nth: u64) -> Rule {
        self.link.rules.add(request.into(), nth, Action::SwallowReply)
    }

    /// Cuts the connection instead of forwarding the `nth` matching request. The client sees the
    /// same as with [`swallow_reply`](Self::swallow_reply), but the server has not acted.
    ///
    /// The connection is cut because TCP never loses one message and then delivers the next.
    pub fn drop_request(&self, request: impl Into<Request>, nth: u64) -> Rule {
        self.link.rules.add(request.into(), nth, Action::DropRequest)
    }

    /// Holds back the reply to the `nth` matching request, and all later replies on that
    /// connection, until [`Rule::release`] is called. The server has acted, but the client does not
    /// know that yet.
    pub fn hold_reply(&self, request: impl Into<Request>, nth: u64) -> Rule {
        self.link.rules.add(request.into(), nth, Action::HoldReply)
    }

    /// Holds back the `nth` matching request, and all later requests on that connection, until
    /// [`Rule::release`] is called.
    pub fn hold_request(&self, request: impl Into<Request>, nth: u64) -> Rule {
        self.link.rules.add(request.into(), nth, Action::HoldRequest)
    }

    /// Makes the `nth` matching SQL request fail as if it had been cancelled between two statements.
    ///
    /// The server runs the statements before the index `statement`, and then raises the error of
    /// `pg_cancel_backend` or `KILL QUERY`. The index wraps around at the end of the request.
    pub fn interrupt(&self, request: impl Into<Request>, nth: u64, statement: usize) -> Rule {
        self.link.rules.add(request.into(), nth, Action::Interrupt(statement))
    }

    /// Imitates a `KILL QUERY` that falls between two statements of the `nth` matching request.
    ///
    /// A MariaDB or MySQL server runs the statements before the index `statement`, and announces further results
    /// that never arrive. The index wraps around at the end of the request. If no statement precedes that index, the
    /// first one runs. A request with a single statement passes unchanged, and the rule then never fires.
    /// If one of the statements that run fails, the rule fires, but the client gets that error and does not hang.
    pub fn truncate(&self, request: impl Into<Request>, nth: u64, statement: usize) -> Rule {
        self.link.rules.add(request.into(), nth, Action::Truncate(statement))
    }

    /// Sends `statement` to a MariaDB or MySQL server in place of the `nth` matching request. If that statement
    /// meets a conflict, the client sees what it would see if its own request had met that conflict.
    pub fn replace_request(&self, request: impl Into<Request>, nth: u64, statement: &str) -> Rule {
        self.link.rules.add(request.into(), nth, Action::Replace(statement.into()))
    }

    /// Counts matching requests from now on, without affecting them. Read the count with
    /// [`Rule::seen`].
    pub fn count(&self, request: impl Into<Request>) -> Rule {
        self.link.rules.add(request.into(), 0, Action::Count)
    }

    fn wait_until_listening(&self, listening: bool) -> Result<(), Error> {
        let waited = self.link.wait_until_listening(listening);
        waited.map_err(Error::io(format!("listening on port {}", self.port.number())))
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // Stop accepting first, so that no client can connect after the cut.
        self.refuse();
        self.listener.abort();
        self.cut();
    }
}

/// Splits a URL into the part before `host:port`, `host:port` itself, and the rest.
fn server_in(url: &str) -> (&str, &str, &str) {
    let begin = url.find("://").map_or(0, |scheme| scheme + 3);
    let end = url[begin..].find(['/', '?']).map_or(url.len(), |slash| begin + slash);
    let begin = url[begin..end].rfind('@').map_or(begin, |account| begin + account + 1);
    (&url[..begin], &url[begin..end], &url[end..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_server_in_a_url() {
        assert_eq!(server_in("127.0.0.1:2181"), ("", "127.0.0.1:2181", ""));
        assert_eq!(server_in("zk://h:1/a/b"), ("zk://", "h:1", "/a/b"));
        assert_eq!(server_in("mysql://u:p@h:2/d?x=@"), ("mysql://u:p@", "h:2", "/d?x=@"));
    }
}
