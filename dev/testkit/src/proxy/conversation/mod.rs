//! Parses the wire protocols, as far as the proxy needs to match rules against requests.
//!
//! A `Conversation` detects the protocol from the first bytes of a connection and delegates to the
//! parser in `zookeeper`, `postgres` or `mysql`. The parser splits the stream into messages with
//! `frames`, matches each request against the rules, and pairs replies with requests. This module
//! does no I/O: it takes bytes and returns the `Step`s that the connection must perform.

mod frames;
mod mysql;
mod postgres;
mod statements;
mod zookeeper;

use self::mysql::MySql;
use self::postgres::Postgres;
use self::zookeeper::ZooKeeper;
use super::rule::{Rule, Rules};

/// An action that the proxy performs on one direction of a connection.
#[derive(Debug)]
pub(crate) enum Step {
    /// Forward these bytes.
    Forward(Vec<u8>),
    /// Wait until the rule is released.
    Hold(Rule),
    /// Close the connection.
    Cut(Rule),
}

/// The protocol and parser state of one connection.
#[derive(Debug)]
pub(crate) enum Conversation {
    /// The protocol is not known yet. Holds the bytes that the client has sent so far.
    Unknown(Vec<u8>),
    ZooKeeper(ZooKeeper),
    Postgres(Postgres),
    MySql(MySql),
    /// An unknown or encrypted protocol, whose bytes are forwarded without applying rules.
    Raw,
    /// An election connection between two ZooKeeper servers. The first message contains the
    /// sender's address for a return connection. The proxy replaces `address` with `instead`, so
    /// that the return connection also goes through a proxy.
    Election {
        introduction: Vec<u8>,
        address: String,
        instead: String,
    },
}

impl Conversation {
    pub(crate) fn new() -> Self {
        Self::Unknown(Vec::new())
    }

    /// Handles bytes from the client. Rules are matched here, before the server can reply.
    pub(crate) fn on_client_bytes(&mut self, bytes: &[u8], rules: &Rules) -> Vec<Step> {
        match self {
            Self::Unknown(said) => {
                said.extend(bytes);
                let said = std::mem::take(said);
                let Some(conversation) = detect_protocol(&said) else {
                    *self = Self::Unknown(said);
                    return Vec::new();
                };
                *self = conversation;
                self.on_client_bytes(&said, rules)
            }
            Self::ZooKeeper(zookeeper) => zookeeper.on_client_bytes(bytes, rules),
            Self::Postgres(postgres) => postgres.on_client_bytes(bytes, rules),
            Self::MySql(mysql) => mysql.on_client_bytes(bytes, rules),
            Self::Raw => vec![Step::Forward(bytes.to_vec())],
            Self::Election { introduction, address, instead } => {
                introduction.extend(bytes);
                let Some(introduced) = introduce(introduction, address, instead) else { return Vec::new() };
                *self = Self::Raw;
                vec![Step::Forward(introduced)]
            }
        }
    }

    /// Handles bytes from the server.
    pub(crate) fn on_server_bytes(&mut self, bytes: &[u8]) -> Vec<Step> {
        match self {
            // MySQL is the only supported protocol in which the server sends the first message.
            Self::Unknown(said) if said.is_empty() => {
                *self = Self::MySql(MySql::default());
                self.on_server_bytes(bytes)
            }
            Self::ZooKeeper(zookeeper) => zookeeper.on_server_bytes(bytes),
            Self::Postgres(postgres) => postgres.on_server_bytes(bytes),
            Self::MySql(mysql) => mysql.on_server_bytes(bytes),
            Self::Unknown(_) | Self::Raw | Self::Election { .. } => vec![Step::Forward(bytes.to_vec())],
        }
    }
}

/// Detects the protocol from the client's first bytes. Returns `None` if more bytes are needed.
fn detect_protocol(said: &[u8]) -> Option<Conversation> {
    const LONGEST_GREETING: u32 = 10_000;

    // ZooKeeper and PostgreSQL clients begin with a short message whose big-endian length starts
    // with a zero byte. Any other first byte means another protocol, or one of ZooKeeper's
    // four-letter commands.
    if *said.first()? != 0 {
        return Some(Conversation::Raw);
    }
    let (length, rest) = said.split_first_chunk()?;
    if u32::from_be_bytes(*length) > LONGEST_GREETING {
        return Some(Conversation::Raw);
    }
    Some(match i32::from_be_bytes(*rest.first_chunk()?) {
        0 => Conversation::ZooKeeper(ZooKeeper::default()),
        code if postgres::begins_with(code) => Conversation::Postgres(Postgres::default()),
        _ => Conversation::Raw,
    })
}

/// Replaces `address` with `instead` in the first election message. Returns `None` if the message
/// is incomplete.
///
/// The layout is version (8 bytes), server id (8), address length (4) and address. See ZooKeeper's
/// `QuorumCnxManager.InitialMessage`.
fn introduce(introduction: &[u8], address: &str, instead: &str) -> Option<Vec<u8>> {
    const HEAD: usize = 20;

    let length = u32::from_be_bytes(*introduction.get(HEAD - 4..)?.first_chunk()?) as usize;
    let (own, rest) = introduction.get(HEAD..)?.split_at_checked(length)?;
    let replaced = String::from_utf8_lossy(own).replace(address, instead);
    let mut introduced = introduction[..HEAD - 4].to_vec();
    introduced.extend(u32::try_from(replaced.len()).ok()?.to_be_bytes());
    introduced.extend(replaced.as_bytes());
    introduced.extend(rest);
    Some(introduced)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Concatenates the bytes that `steps` forward.
    pub(super) fn forwarded(steps: &[Step]) -> Vec<u8> {
        let bytes = steps.iter().filter_map(|step| match step {
            Step::Forward(bytes) => Some(bytes.as_slice()),
            _ => None,
        });
        bytes.collect::<Vec<_>>().concat()
    }

    #[test]
    fn passes_on_what_it_does_not_know() {
        let mut conversation = Conversation::new();
        let rules = Rules::default();
        assert_eq!(forwarded(&conversation.on_client_bytes(b"ru", &rules)), b"ru");
        assert_eq!(forwarded(&conversation.on_client_bytes(b"ok", &rules)), b"ok");
        assert_eq!(forwarded(&conversation.on_server_bytes(b"imok")), b"imok");
    }

    #[test]
    fn a_server_is_called_back_through_the_proxy() {
        let mut said = [0xff; 8].to_vec();
        said.extend(1_i64.to_be_bytes());
        said.extend(14_u32.to_be_bytes());
        said.extend(b"127.0.0.1:9999");
        let mut wanted = said[..16].to_vec();
        wanted.extend(15_u32.to_be_bytes());
        wanted.extend(b"127.0.0.1:10001...");
        let mut conversation = Conversation::Election {
            introduction: Vec::new(),
            address: "127.0.0.1:9999".into(),
            instead: "127.0.0.1:10001".into(),
        };
        let rules = Rules::default();
        assert_eq!(forwarded(&conversation.on_client_bytes(&said[..25], &rules)), b"");
        let mut rest = said[25..].to_vec();
        rest.extend(b"...");
        assert_eq!(forwarded(&conversation.on_client_bytes(&rest, &rules)), wanted);
        assert_eq!(forwarded(&conversation.on_client_bytes(b"more", &rules)), b"more");
    }
}
