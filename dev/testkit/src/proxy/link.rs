use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::connection;
use super::conversation::Conversation;
use super::faults::Faults;
use super::rule::Rules;
use crate::system::OwnedSocket;

/// The state that a `Proxy` shares with its listener task and its connection tasks.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) target: watch::Sender<String>,
    speaks: Protocol,
    pub(crate) faults: watch::Sender<Faults>,
    /// The number of cuts so far. A connection closes when this number changes.
    cuts: watch::Sender<u64>,
    pub(crate) rules: Rules,
    status: Mutex<Status>,
    changed: Condvar,
}

/// The kind of traffic that a proxy carries.
#[derive(Debug, Clone)]
pub(crate) enum Protocol {
    /// Traffic between clients and a server. The protocol is detected from the first bytes.
    Clients,
    /// Replication between ZooKeeper servers. Rules do not apply to it.
    Replication,
    /// Elections between ZooKeeper servers. The proxy replaces the `address` that the connecting
    /// server announces with `instead`.
    Election { address: String, instead: String },
}

#[derive(Debug, Default)]
struct Status {
    listening: bool,
    /// For each open connection, the value of `cuts` when the connection was accepted.
    connections: Vec<u64>,
    accepted: usize,
    last_error: Option<io::Error>,
}

impl Link {
    pub(crate) fn new(target: String, speaks: Protocol) -> Self {
        Self {
            target: watch::Sender::new(target),
            speaks,
            faults: watch::Sender::default(),
            cuts: watch::Sender::default(),
            rules: Rules::default(),
            status: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    /// Accepts connections on `port`. Closes the listening socket while the `refuse` fault is
    /// active.
    pub(crate) async fn listen(self: Arc<Self>, port: u16) {
        let mut faults = self.faults.subscribe();
        loop {
            if faults.wait_for(|faults| !faults.refuse).await.is_err() {
                return;
            }
            let listener = match TcpListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await {
                Ok(listener) => listener,
                Err(error) => {
                    self.set(|status| status.last_error = Some(error));
                    return;
                }
            };
            self.set(|status| status.listening = true);
            tokio::select! {
                _ = faults.wait_for(|faults| faults.refuse) => {}
                () = self.accept(&listener) => {}
            }
            let stopped = stop_listening(listener);
            self.set(|status| {
                status.listening = false;
                status.last_error = stopped.err();
            });
        }
    }

    async fn accept(self: &Arc<Self>, listener: &TcpListener) {
        loop {
            // An error either affects only one connection or means that file descriptors have run
            // out for now, so retry.
            let Ok((client, _)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(10)).await;
                continue;
            };
            // Subscribe before spawning, or the task would miss a cut that precedes its first poll.
            let mut cuts = self.cuts.subscribe();
            let came_at = *cuts.borrow_and_update();
            self.set(|status| {
                status.connections.push(came_at);
                status.accepted += 1;
            });
            let link = Arc::clone(self);
            tokio::spawn(async move {
                link.serve(client, cuts).await;
                link.set(|status| {
                    let own = status.connections.iter().position(|other| *other == came_at);
                    own.map(|own| status.connections.swap_remove(own));
                });
            });
        }
    }

    /// Serves one client until its connection ends.
    async fn serve(&self, client: TcpStream, mut cuts: watch::Receiver<u64>) {
        let conversation = Mutex::new(match &self.speaks {
            Protocol::Clients => Conversation::new(),
            Protocol::Replication => Conversation::Raw,
            Protocol::Election { address, instead } => Conversation::Election {
                introduction: Vec::new(),
                address: address.clone(),
                instead: instead.clone(),
            },
        });
        tokio::select! {
            _ = cuts.changed() => {}
            _ = connection::forward(self, client, &conversation) => {}
        }
    }

    pub(crate) fn is_between_servers(&self) -> bool {
        !matches!(self.speaks, Protocol::Clients)
    }

    pub(crate) fn connections(&self) -> usize {
        self.status().connections.len()
    }

    pub(crate) fn accepted(&self) -> usize {
        self.status().accepted
    }

    /// Blocks until the proxy's thread has opened or closed the listening socket, which takes well
    /// under a millisecond.
    ///
    /// Blocking cannot deadlock, because the proxy's thread does not depend on the caller's
    /// runtime. It lets a test rely on the fault being active when the call returns.
    pub(crate) fn wait_until_listening(&self, listening: bool) -> io::Result<()> {
        let status = self.wait(|status| status.listening != listening && status.last_error.is_none())?;
        match &status.last_error {
            Some(error) => Err(io::Error::new(error.kind(), error.to_string())),
            None => Ok(()),
        }
    }

    /// Closes all current connections and waits until they are gone. Later connections are not
    /// affected.
    pub(crate) fn cut(&self) -> io::Result<()> {
        let mut now = 0;
        self.cuts.send_modify(|cuts| {
            *cuts += 1;
            now = *cuts;
        });
        self.wait(|status| status.connections.iter().any(|came_at| *came_at < now)).map(drop)
    }

    fn wait(&self, mut not_yet: impl FnMut(&Status) -> bool) -> io::Result<MutexGuard<'_, Status>> {
        const DEADLINE: Duration = Duration::from_secs(30);

        let waited = self.changed.wait_timeout_while(self.status(), DEADLINE, |status| not_yet(status));
        let (status, result) = waited.unwrap_or_else(PoisonError::into_inner);
        if result.timed_out() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(status) }
    }

    fn set(&self, change: impl FnOnce(&mut Status)) {
        change(&mut self.status());
        self.changed.notify_all();
    }

    fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Makes the port refuse connections at once. Closing the listener is not enough, because a child
/// process that another thread is starting shares the socket until it calls `exec`.
fn stop_listening(listener: TcpListener) -> io::Result<()> {
    // The standard library offers `shutdown` only on streams.
    std::net::TcpStream::from(OwnedSocket::from(listener.into_std()?)).shutdown(Shutdown::Both)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::port::Port;

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "only Linux can shut a listening socket down")]
    async fn a_copy_of_the_socket_does_not_keep_the_port_open() {
        let port = Port::claim().unwrap();
        let address = (Ipv4Addr::LOCALHOST, port.number());
        let listener = TcpListener::bind(address).await.unwrap().into_std().unwrap();
        let _copy = listener.try_clone().unwrap();
        stop_listening(TcpListener::from_std(listener).unwrap()).unwrap();
        assert_eq!(TcpStream::connect(address).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        TcpListener::bind(address).await.unwrap();
    }
}
