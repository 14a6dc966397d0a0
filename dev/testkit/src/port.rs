use std::fs;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};

use tokio::net::TcpSocket;

use crate::error::Error;
use crate::random::random;
use crate::system;

/// A TCP port on 127.0.0.1 that stays reserved until this value is dropped, even while nothing
/// listens on it.
///
/// A killed server must restart on the same port, so nothing else may take the port in between. To
/// keep outgoing connections off the port, it is chosen below the kernel's ephemeral range. To keep
/// other test processes off it, this value binds the UDP port that has the same number. The
/// kernel frees that socket when the process ends for any reason.
#[derive(Debug)]
pub(crate) struct Port {
    number: u16,
    _claim: UdpSocket,
}

impl Port {
    pub(crate) fn claim() -> Result<Self, Error> {
        let (low, high) = candidates();
        for _ in 0..1000 {
            let number = draw(low, high);
            let Some(claim) = claim(number).map_err(Error::io("claiming a port"))? else { continue };
            if probe(number).is_ok() {
                return Ok(Self { number, _claim: claim });
            }
        }
        Err(Error::Io {
            doing: format!("looking for a free port on 127.0.0.1 between {low} and {high}"),
            source: io::ErrorKind::AddrInUse.into(),
        })
    }

    pub(crate) fn number(&self) -> u16 {
        self.number
    }
}

/// Checks that no other program uses the port.
///
/// The probe must not listen. A child process that another thread is starting shares the socket
/// until it calls `exec`, and a listening socket would keep the port busy for that long.
fn probe(number: u16) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(system::NEEDS_REUSEADDR)?;
    socket.bind((Ipv4Addr::LOCALHOST, number).into())
}

/// Returns a random number in `low..high`.
fn draw(low: u16, high: u16) -> u16 {
    let [first, second, ..] = random().to_le_bytes();
    low + u16::from_le_bytes([first, second]) % (high - low)
}

fn claim(number: u16) -> io::Result<Option<UdpSocket>> {
    use io::ErrorKind::{AddrInUse, PermissionDenied};
    match UdpSocket::bind((Ipv4Addr::LOCALHOST, number)) {
        Ok(claim) => Ok(Some(claim)),
        // Windows denies access to the ports that it has reserved.
        Err(error) if matches!(error.kind(), AddrInUse | PermissionDenied) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the range of ports to choose from. The range ends below the kernel's ephemeral ports,
/// unless that would leave too few.
fn candidates() -> (u16, u16) {
    const LOWEST: u16 = 10_000;
    let outgoing_from = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")
        .ok()
        .and_then(|range| range.split_whitespace().next()?.parse::<u16>().ok())
        .unwrap_or(32_768);
    if outgoing_from > LOWEST + 1_000 { (LOWEST, outgoing_from) } else { (LOWEST, 60_000) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_ours_until_dropped() {
        let port = Port::claim().unwrap();
        assert!(claim(port.number()).unwrap().is_none());
        let number = port.number();
        drop(port);
        assert!(claim(number).unwrap().is_some());
    }

    #[test]
    fn the_probe_rejects_a_port_that_has_a_listener() {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        assert_eq!(
            probe(listener.local_addr().unwrap().port()).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );
    }
}
