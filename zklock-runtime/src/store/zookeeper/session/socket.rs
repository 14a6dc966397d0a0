//! A TCP connection for probes, outside the client library. It works on any executor.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream, ToSocketAddrs},
};

use async_io::Async;

use crate::background::blocking;

/// The most bytes that are read of a server's answer.
pub(super) const MAX_ANSWER: usize = 1 << 16;

pub(super) type Socket = Async<TcpStream>;

/// Connects to the first address of `server` that accepts a connection, as the client library does.
pub(super) async fn open(server: &str) -> io::Result<Socket> {
    let mut last = io::ErrorKind::NotFound.into();
    for address in resolve(server).await? {
        match Socket::connect(address).await {
            Ok(socket) => return Ok(socket),
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn resolve(server: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = server.parse() {
        return Ok(vec![address]);
    }

    let name = server.to_owned();
    let found = blocking::run(move || name.to_socket_addrs().map(Iterator::collect)).await?;
    found.map_err(|error| io::Error::other(format!("the host name cannot be resolved: {error}")))
}

/// Sends `request` in plain text, and reads until the server closes the connection or has sent
/// `enough` bytes. The request must be short enough for a single write.
pub(super) async fn exchange(server: &str, request: &[u8], enough: usize) -> io::Result<Vec<u8>> {
    let socket = open(server).await?;
    socket.write_with(|mut stream| stream.write(request)).await?;

    let mut answer = Vec::new();
    let mut buffer = vec![0; 4096];
    while answer.len() < enough {
        match socket.read_with(|mut stream| stream.read(&mut buffer)).await? {
            0 => break,
            length => answer.extend(&buffer[..length]),
        }
    }
    Ok(answer)
}
