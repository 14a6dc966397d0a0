//! A TCP proxy that adds half a millisecond to each round trip.
//!
//! The testkit's proxy cannot do this, because it uses Tokio's timers, which round up to whole
//! milliseconds. This proxy sleeps on threads instead.

use std::{
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, Shutdown, TcpListener, TcpStream},
    thread,
    time::Duration,
};

const DELAY: Duration = Duration::from_micros(500);

/// Starts a proxy for the local server at `port`, and returns the proxy's port. The proxy runs until
/// the process exits.
pub(super) fn start(port: u16) -> io::Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let own_port = listener.local_addr()?.port();
    thread::spawn(move || -> io::Result<()> {
        loop {
            let (client, _) = listener.accept()?;
            let server = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
            forward(client.try_clone()?, server.try_clone()?, Duration::ZERO)?;
            forward(server, client, DELAY)?;
        }
    });
    Ok(own_port)
}

/// Starts a thread that copies one direction of a connection, and waits for `delay` before each
/// write.
fn forward(mut source: TcpStream, mut sink: TcpStream, delay: Duration) -> io::Result<()> {
    sink.set_nodelay(true)?;
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        loop {
            let length = source.read(&mut buffer).unwrap_or(0);
            thread::sleep(delay);
            if length == 0 || sink.write_all(&buffer[..length]).is_err() {
                return sink.shutdown(Shutdown::Both);
            }
        }
    });
    Ok(())
}
