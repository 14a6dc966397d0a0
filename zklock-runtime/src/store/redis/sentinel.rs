//! Finds the primary through Redis Sentinel, and keeps checking that it is still the primary.
//!
//! After a failover, the old primary may go on accepting heartbeats for a long time. A heartbeat
//! therefore extends the lease only from the last moment at which a majority of the sentinels named
//! that server. The waiting period on the new primary starts only after a majority has named the
//! new server. Any two majorities share a sentinel, so every lease from the old primary ends before
//! that waiting period does (G1).
//!
//! The `redis` crate's Sentinel client does not allow this. It asks only while it connects, and it
//! accepts the answer of a single sentinel, which may be cut off together with the old primary.

use std::{io, sync::Arc, time::Duration};

use redis::{ConnectionAddr, RedisConnectionInfo, RedisError, cmd};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    address::{Address, named_by},
    errors::is_permanent,
    node::Node,
};
use crate::{
    background::clock::Tick,
    error::{Cause, Error},
};

/// Polls all sentinels for as long as one connection to the primary is in use.
pub(super) struct Sentinels {
    primary: ConnectionAddr,
    votes: watch::Receiver<Vec<Vote>>,
    session_timeout: Duration,
    /// One task for each sentinel. Dropping the set stops them.
    _pollers: JoinSet<()>,
}

/// What one sentinel has said.
#[derive(Clone, Default)]
struct Vote {
    /// The server that the sentinel last named as the primary, and the time of the question.
    named: Option<(ConnectionAddr, Tick)>,
    /// The reason why the last question has failed, if it has.
    error: Option<Error>,
}

impl Sentinels {
    /// Connects to the server that a majority of the `sentinels` names as the primary of `master`.
    pub(super) async fn connect(
        address: &Arc<Address>,
        sentinels: &[ConnectionAddr],
        login: &RedisConnectionInfo,
        master: &str,
        session_timeout: Duration,
    ) -> Result<(Node, Self), Error> {
        let (sender, mut votes) = watch::channel(vec![Vote::default(); sentinels.len()]);
        let mut pollers = JoinSet::new();
        for (index, sentinel) in sentinels.iter().enumerate() {
            let poller = Poller {
                address: address.clone(),
                sentinel: sentinel.clone(),
                login: login.clone(),
                master: master.to_owned(),
                session_timeout,
            };
            pollers.spawn(poller.run(sender.clone(), index));
        }
        drop(sender);
        let primary = loop {
            if let Some(outcome) = count(address, sentinels, &votes.borrow_and_update()) {
                break outcome?;
            }
            votes.changed().await.map_err(|_| Error::Closed)?;
        };
        let mut this = Self { primary: primary.clone(), votes, session_timeout, _pollers: pollers };
        // If the primary hangs, give up as soon as the sentinels have replaced it.
        tokio::select! {
            node = Node::open(address, &primary, &address.login) => Ok((node?, this)),
            error = this.doubt() => Err(address.unavailable(Cause::new(error))),
        }
    }

    /// Returns the latest time since which a majority of the sentinels has named the primary.
    pub(super) fn confirmed_at(&self) -> Option<Tick> {
        confirmed_at(&self.votes.borrow(), &self.primary)
    }

    /// Resolves when the majority names another server, or has been silent for a third of the
    /// session timeout. That leaves time to reconnect before the lease ends. This method is cancel
    /// safe.
    pub(super) async fn doubt(&mut self) -> RedisError {
        loop {
            let until = self.confirmed_at().map(|confirmed| confirmed + self.session_timeout / 3);
            let left = until.map_or(Duration::ZERO, Tick::remaining);
            if left.is_zero() || matches!(timeout(left, self.votes.changed()).await, Ok(Err(_))) {
                let reason = format!("no majority of the sentinels confirms {} as the primary", self.primary);
                return io::Error::other(reason).into();
            }
        }
    }
}

fn majority(votes: &[Vote]) -> usize {
    votes.len() / 2 + 1
}

fn confirmed_at(votes: &[Vote], server: &ConnectionAddr) -> Option<Tick> {
    let named = votes.iter().filter_map(|vote| vote.named.as_ref());
    let mut times: Vec<Tick> = named.filter(|(named, _)| named == server).map(|(_, asked)| *asked).collect();
    times.sort_unstable();
    times.into_iter().rev().nth(majority(votes) - 1)
}

/// Returns the primary or the reason why there is none, or `None` if more answers are needed.
fn count(
    address: &Address,
    sentinels: &[ConnectionAddr],
    votes: &[Vote],
) -> Option<Result<ConnectionAddr, Error>> {
    let mut named = votes.iter().filter_map(|vote| Some(&vote.named.as_ref()?.0));
    if let Some(primary) = named.find(|server| confirmed_at(votes, server).is_some()) {
        return Some(Ok(primary.clone()));
    }
    let errors = || votes.iter().filter_map(|vote| vote.error.as_ref());
    let tolerated = votes.len() - majority(votes);
    if let Some(error) = errors().filter(|error| is_permanent(error)).nth(tolerated) {
        return Some(Err(error.clone()));
    }
    if errors().count() <= tolerated && votes.iter().any(|vote| vote.named.is_none() && vote.error.is_none())
    {
        return None;
    }
    let answers = sentinels.iter().zip(votes).map(|(sentinel, vote)| match vote {
        Vote { error: Some(Error::Unavailable { source: Some(cause), .. }), .. } => cause.to_string(),
        Vote { error: Some(error), .. } => error.to_string(),
        Vote { named: Some((server, _)), .. } => format!("{sentinel} names {server}"),
        _ => format!("{sentinel} has not answered yet"),
    });
    let answers = answers.collect::<Vec<_>>().join("; ");
    let reason = format!("no majority of the sentinels names the same primary ({answers})");
    Some(Err(address.unavailable(Cause::new(reason))))
}

/// Asks one sentinel for the primary, again and again.
struct Poller {
    address: Arc<Address>,
    sentinel: ConnectionAddr,
    login: RedisConnectionInfo,
    master: String,
    session_timeout: Duration,
}

impl Poller {
    async fn run(self, votes: watch::Sender<Vec<Vote>>, index: usize) {
        let mut connection = None;
        loop {
            let silent =
                |_| Err(self.address.unavailable(Cause::new(format!("{}: no answer", self.sentinel))));
            let answer =
                timeout(self.session_timeout, self.ask(&mut connection)).await.unwrap_or_else(silent);
            votes.send_modify(|votes| match answer {
                Ok(named) => votes[index] = Vote { named: Some(named), error: None },
                Err(error) => votes[index].error = Some(error),
            });
            sleep((self.session_timeout / 12).min(Duration::from_secs(1))).await;
        }
    }

    /// Returns the primary and the time of the question. The connection is kept only on success.
    async fn ask(&self, connection: &mut Option<Node>) -> Result<(ConnectionAddr, Tick), Error> {
        let Self { address, sentinel, login, master, .. } = self;
        let mut node = match connection.take() {
            Some(node) => node,
            None => Node::open(address, sentinel, login).await?,
        };
        let asked = Tick::now();
        let mut question = cmd("SENTINEL");
        question.arg(("GET-MASTER-ADDR-BY-NAME", master));
        match question.query_async::<Option<(String, u16)>>(&mut node.commands).await {
            Ok(Some((host, port))) => {
                *connection = Some(node);
                Ok((named_by(sentinel, &host, port), asked))
            }
            Ok(None) => {
                Err(address.unfit(format_args!("the sentinel {sentinel} knows no master of that name")))
            }
            Err(error) if error.detail().is_some_and(|detail| detail.starts_with("unknown command")) => {
                Err(address.unfit(format_args!(
                    "{sentinel} is not a sentinel; sentinels usually listen on port 26379"
                )))
            }
            Err(error) => Err(address.not_connected(sentinel, error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_primary_is_confirmed_as_of_the_oldest_answer_of_the_newest_majority() {
        let server = |port| ConnectionAddr::Tcp("primary".to_owned(), port);
        let vote = |port, asked| Vote { named: Some((server(port), Tick::from_nanos(asked))), error: None };
        let confirmed = |votes: &[Vote]| confirmed_at(votes, &server(1)).map(Tick::as_nanos);
        assert_eq!(confirmed(&[vote(1, 30), vote(1, 10), vote(1, 20)]), Some(20));
        assert_eq!(confirmed(&[vote(1, 30), vote(1, 10), vote(2, 20)]), Some(10));
        assert_eq!(confirmed(&[vote(1, 30), Vote::default(), vote(2, 20)]), None);
        assert_eq!(confirmed(&[vote(1, 30), Vote::default()]), None);
    }
}
