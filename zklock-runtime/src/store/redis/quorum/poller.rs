//! The task that asks one listed server for the primary, again and again.

use std::{io, pin::pin, sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{cluster, primary::Primary, sentinel, votes::Votes};
use crate::{
    background::clock::Tick,
    error::Error,
    store::redis::{
        address::{Address, Topology},
        node::Node,
    },
};

pub(super) struct Poller {
    pub(super) address: Arc<Address>,
    /// The position of the server in the address.
    pub(super) index: usize,
    pub(super) session_timeout: Duration,
}

impl Poller {
    pub(super) async fn run(self, votes: watch::Sender<Votes>) {
        let server = &self.address.listed()[self.index];
        let silent = |_| Err(self.address.not_connected(server, io::Error::other("no answer").into()));
        let mut connection = None;

        loop {
            let mut question = pin!(timeout(self.session_timeout, self.ask(&mut connection)));
            // A late server is reported before `Quorum::doubt` resolves and before an attempt to
            // reconnect times out. Its answer is still awaited, because the network may just be slow.
            let answer = if let Ok(answer) = timeout(self.session_timeout / 6, &mut question).await {
                answer
            } else {
                votes.send_modify(|votes| votes.on_late(self.index));
                question.await
            };

            votes.send_modify(|votes| votes.on_answer(self.index, answer.unwrap_or_else(silent)));
            sleep((self.session_timeout / 12).min(Duration::from_secs(1))).await;
        }
    }

    /// Returns the primary and the time of the question. On success, `connection` keeps the
    /// connection and the answer for the next call.
    async fn ask(&self, connection: &mut Option<(Node, Primary)>) -> Result<(Primary, Tick), Error> {
        let address = &*self.address;
        let server = &self.address.listed()[self.index];
        let (mut node, last) = match connection.take() {
            Some((node, last)) => (node, Some(last)),
            None if address.is_cluster() => (cluster::open(address, server).await?, None),
            None => (Node::open(address, server, address.listed_login()).await?, None),
        };

        let asked = Tick::now();
        let (named, epoch) = match &address.topology {
            Topology::Sentinel { master, .. } => {
                let (named, epoch) = sentinel::ask(address, &mut node, master).await?;
                (named, Some(epoch))
            }
            _ => (cluster::ask(address, &mut node).await?, None),
        };

        let primary = match last {
            Some(last) if last.server == named && last.epoch == epoch => last,
            _ if named == node.server => Primary::of_node(&node).await,
            _ => Primary::resolve(named, epoch).await,
        };

        *connection = Some((node, primary.clone()));
        Ok((primary, asked))
    }
}
