use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Sends one of ZooKeeper's four-letter commands on a new connection and returns the reply.
///
/// The call times out after 2 seconds, because a paused server accepts connections but never
/// replies.
pub(crate) async fn ask(server: &str, word: &str) -> io::Result<String> {
    tokio::time::timeout(Duration::from_secs(2), async {
        let mut stream = TcpStream::connect(server).await?;
        stream.write_all(word.as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        Ok(answer)
    })
    .await
    .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// Returns the version in a `srvr` reply if that version is too old to support container nodes.
pub(crate) fn too_old(srvr: &str) -> Option<&str> {
    const OLDEST: [u32; 3] = [3, 5, 3];

    let version = srvr.lines().find_map(|line| line.strip_prefix("Zookeeper version: "))?;
    let version = version.split(['-', ',']).next()?;
    let numbers = version.split('.').map(|number| number.parse().unwrap_or(0));
    numbers.lt(OLDEST).then_some(version)
}

/// The role of a ZooKeeper server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// The server is not part of an ensemble.
    Standalone,
    /// The server leads its ensemble.
    Leader,
    /// The server follows the leader of its ensemble.
    Follower,
    /// The server follows the leader, but does not vote.
    Observer,
}

impl Mode {
    /// Parses the role from a `srvr` reply. Returns `None` if the server is not serving clients,
    /// for example during an election.
    pub(crate) fn from_srvr(answer: &str) -> Option<Self> {
        match answer.lines().find_map(|line| line.strip_prefix("Mode: "))?.trim() {
            "standalone" => Some(Self::Standalone),
            "leader" => Some(Self::Leader),
            "follower" => Some(Self::Follower),
            "observer" => Some(Self::Observer),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_versions_that_are_too_old() {
        let srvr = |version: &str| format!("Zookeeper version: {version}-0, built on x\nMode: standalone\n");
        assert_eq!(too_old(&srvr("3.4.13")), Some("3.4.13"));
        assert_eq!(too_old(&srvr("3.8.0")), None);
        assert_eq!(too_old(&srvr("3.10.0")), None);
        assert_eq!(Mode::from_srvr(&srvr("3.8.0")), Some(Mode::Standalone));
    }
}
