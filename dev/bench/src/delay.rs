//! A TCP proxy that adds half a millisecond to each round trip.
//!
//! The testkit's proxy cannot do this, because it uses Tokio's timers, which round up to whole
//! milliseconds. This proxy sleeps on threads instead.

use std::{
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, Shutdown, TcpListener, TcpStream},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use anyhow::Context as _;

const DELAY: Duration = Duration::from_micros(500);

/// Starts a proxy for the local server at `port`, and returns `url` with the proxy's port. The proxy runs
/// until the process exits.
pub(crate) fn proxied(url: &str, port: Option<u16>) -> anyhow::Result<String> {
    let port = port.context("the server has no local port")?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let own_port = listener.local_addr()?.port();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            // An overloaded server can be slow to accept a connection, or refuse it.
            thread::spawn(move || forward(&client, port));
        }
    });
    Ok(url.replace(&format!(":{port}/"), &format!(":{own_port}/")))
}

fn forward(mut client: &TcpStream, port: u16) -> io::Result<()> {
    let server = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    delay_replies(server.try_clone()?, client.try_clone()?);
    let _ = io::copy(&mut client, &mut &server);
    server.shutdown(Shutdown::Both)
}

/// Reads and writes on separate threads, so that the parts of a pipelined reply do not add their
/// delays up.
fn delay_replies(mut server: TcpStream, mut client: TcpStream) {
    let (sender, in_transit) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = server.read(&mut buffer)
            && sender.send((Instant::now() + DELAY, buffer[..length].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        for (arrival, bytes) in in_transit {
            thread::sleep(arrival.saturating_duration_since(Instant::now()));
            client.write_all(&bytes)?;
        }
        client.shutdown(Shutdown::Both)
    });
}
