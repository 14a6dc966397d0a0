//! A connection to one server, which may be a primary, a sentinel or a node of a cluster.

use std::{collections::HashMap, io, net::SocketAddr};

use redis::{
    AsyncConnectionConfig, ConnectionAddr, FromRedisValue, PushInfo, RedisConnectionInfo, RedisError,
    RedisResult, Value, aio::MultiplexedConnection, cmd,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, lookup_host},
    sync::mpsc,
    task::JoinSet,
};

use super::{address::Address, tls::Credentials};
use crate::{error::Error, unwind::catch_panic};

/// A connection that stays with one server, and that never reconnects or follows a redirect by
/// itself. The store must see every change of server, so that it can wait for forgotten holders.
pub(super) struct Node {
    pub(super) server: ConnectionAddr,
    /// The IP address that the connection leads to, or `None` for a Unix socket.
    pub(super) peer: Option<SocketAddr>,
    pub(super) commands: MultiplexedConnection,
    pub(super) pushes: mpsc::UnboundedReceiver<PushInfo>,
    /// The task that reads and writes the socket. Dropping the set closes the socket, even if a reply
    /// is outstanding.
    _driver: JoinSet<()>,
}

impl Node {
    /// Connects to `server` and logs in. The caller limits the time.
    pub(super) async fn open(
        address: &Address,
        server: &ConnectionAddr,
        login: &RedisConnectionInfo,
    ) -> Result<Self, Error> {
        let (stream, peer) = open_stream(address, server).await?;

        let (sender, pushes) = mpsc::unbounded_channel();
        // Disable the `redis` crate's timeout, because zklock applies its own time limit to each
        // request.
        let config = AsyncConnectionConfig::new().set_push_sender(sender).set_response_timeout(None);
        let (commands, task) = match MultiplexedConnection::new_with_config(login, stream, config).await {
            Ok(connected) => connected,
            Err(error) if error.is_io_error() && matches!(server, ConnectionAddr::TcpTls { .. }) => {
                return Err(address.not_connected(server, read_alert(address, server).await.unwrap_or(error)));
            }
            Err(error) => return Err(address.not_connected(server, error)),
        };

        let mut driver = JoinSet::new();
        driver.spawn(task);
        Ok(Self { server: server.clone(), peer, commands, pushes, _driver: driver })
    }

    /// Returns `standalone`, `sentinel` or `cluster`. Unlike `INFO`, `HELLO` needs no right.
    pub(super) async fn mode(&mut self) -> RedisResult<String> {
        let hello: HashMap<String, Value> = cmd("HELLO").arg(3).query_async(&mut self.commands).await?;
        Ok(hello.get("mode").and_then(|mode| String::from_redis_value_ref(mode).ok()).unwrap_or_default())
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Opens a socket to `server`, and completes the TLS handshake if the address uses TLS.
async fn open_stream(
    address: &Address,
    server: &ConnectionAddr,
) -> Result<(Box<dyn Stream>, Option<SocketAddr>), Error> {
    let failed = |error: io::Error| address.not_connected(server, error.into());
    match server {
        ConnectionAddr::Tcp(host, port) => {
            let (socket, peer) = open_socket(host, *port).await.map_err(failed)?;
            Ok((Box::new(socket), Some(peer)))
        }
        ConnectionAddr::TcpTls { host, port, .. } => {
            let credentials = Credentials::read(&address.tls)?;
            let (socket, peer) = open_socket(host, *port).await.map_err(failed)?;
            let name = address.tls.name.as_ref().unwrap_or(host);

            // Reading the system's certificates needs a thread, so Tokio can panic as in `look_up`.
            let handshake = catch_panic("the TLS handshake", credentials.handshake(name, socket)).await;
            let stream = handshake.unwrap_or_else(|panic| Err(io::Error::other(panic))).map_err(failed)?;
            Ok((Box::new(stream), Some(peer)))
        }
        #[cfg(unix)]
        ConnectionAddr::Unix(path) => {
            Ok((Box::new(tokio::net::UnixStream::connect(path).await.map_err(failed)?), None))
        }
        _ => Err(address.unfit("this platform has no Unix sockets")),
    }
}

/// Tries all IP addresses of `host` at once, so that a dead one does not delay the others.
async fn open_socket(host: &str, port: u16) -> io::Result<(TcpStream, SocketAddr)> {
    let attempt = |peer| async move {
        let socket = TcpStream::connect(peer).await?;
        socket.set_nodelay(true)?;
        Ok((socket, peer))
    };
    let mut attempts: JoinSet<io::Result<_>> = look_up(host, port).await?.into_iter().map(attempt).collect();
    let mut last_error = io::Error::other("the host name has no IP address");
    while let Some(attempt) = attempts.join_next().await {
        match attempt? {
            Ok(opened) => return Ok(opened),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Returns the IP addresses of `host`. Tokio panics if it cannot start a thread for the lookup, which
/// would end the task that polls a sentinel or repairs the records of jobs.
pub(super) async fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let found = catch_panic("the name lookup", lookup_host((host, port))).await.map_err(io::Error::other)?;
    Ok(found?.collect())
}

/// Connects once more, and returns the TLS alert with which the server ends the connection, if any.
///
/// With TLS 1.3, a server rejects a client's certificate only after the client has finished its
/// handshake. The login then often fails with a reset while it is written, before the alert is read.
async fn read_alert(address: &Address, server: &ConnectionAddr) -> Option<RedisError> {
    let (mut stream, _) = open_stream(address, server).await.ok()?;
    // The request makes a server that accepts the connection reply, so that the read below ends.
    let _ = stream.write_all(b"PING\r\n").await;
    stream.read_u8().await.err().filter(|error| error.kind() == io::ErrorKind::InvalidData).map(Into::into)
}
