//! The connection to Redis, which runs the scripts and receives wakeups.

use std::{io, sync::Arc, time::Duration};

use redis::{
    Cmd, FromRedisValue, InfoDict, PushInfo, PushKind, RedisError, RedisResult, ToRedisArgs, Value, cmd,
};
use uuid::Uuid;

use super::{
    address::{Address, Topology},
    node::Node,
    quorum::Quorum,
    statements::{ADMIN, BATCH, Keys},
};
use crate::error::Error;

/// A connection to the server that stores the locks.
pub(super) struct Connection {
    pub(super) address: Arc<Address>,
    pub(super) node: Node,
    /// The sentinels or cluster nodes that have named the server as the primary.
    pub(super) quorum: Option<Quorum>,
    keys: Keys,
    /// The session whose wakeups the connection is subscribed to, and the name of its channel.
    listens_for: Option<(Uuid, String)>,
    /// The SHA-1 digest under which the server has cached the [`BATCH`] script.
    batch_digest: String,
    /// Whether the connection only writes back the records of jobs that the server has lost.
    pub(super) is_for_repair: bool,
}

impl Connection {
    /// Finds the primary, and connects to it. The caller limits the time.
    pub(super) async fn open(address: &Arc<Address>, session_timeout: Duration) -> Result<Self, Error> {
        let (node, quorum) = if let Topology::Single(server) = &address.topology {
            (Node::open(address, server, &address.login).await?, None)
        } else {
            let (node, quorum) = Quorum::connect(address, session_timeout).await?;
            (node, Some(quorum))
        };

        Ok(Self {
            address: address.clone(),
            node,
            quorum,
            keys: Keys::of(address),
            listens_for: None,
            batch_digest: String::new(),
            is_for_repair: false,
        })
    }

    /// Puts the [`BATCH`] script into the server's cache. This must precede the first batch.
    pub(super) async fn load_script(&mut self) -> RedisResult<()> {
        self.batch_digest = cmd("SCRIPT").arg("LOAD").arg(BATCH).query_async(&mut self.node.commands).await?;
        Ok(())
    }

    /// Converts an error that occurred while this connection was being set up.
    pub(super) fn not_connected(&self, error: RedisError) -> Error {
        self.address.not_connected(&self.node.server, error)
    }

    /// Returns whether the address names sentinels or a cluster.
    pub(super) fn follows_failovers(&self) -> bool {
        self.quorum.is_some()
    }

    /// Returns the sentinels' configuration epoch, or `None` without sentinels.
    pub(super) fn epoch(&self) -> Option<u64> {
        self.quorum.as_ref()?.epoch()
    }

    pub(super) async fn info(&mut self) -> RedisResult<InfoDict> {
        cmd("INFO").query_async(&mut self.node.commands).await
    }

    /// Keeps the connection alive during the waiting period. It fails after a failover, because a
    /// process with an outdated epoch would keep restarting the waiting period of all others.
    pub(super) async fn ping(&mut self) -> RedisResult<()> {
        let ping = async { cmd("PING").exec_async(&mut self.node.commands).await };
        let Some(quorum) = &mut self.quorum else { return ping.await };
        tokio::select! {
            biased;
            error = quorum.replaced() => Err(error),
            reply = ping => reply,
        }
    }

    /// Subscribes to the channel on which `session` is told that a lock has become free.
    ///
    /// Since its releases of May 2026, such as 7.4.9 and 8.6.3, Redis rejects subscriptions while its
    /// memory is full. This method ignores that error, because heartbeats and releases still work and
    /// waiters also poll. The next call tries to subscribe again.
    pub(super) async fn listen(&mut self, session: Uuid) -> RedisResult<()> {
        if self.listens_for.as_ref().is_none_or(|(heard, _)| *heard != session) {
            let channel = self.address.key(&session.simple().to_string());
            match self.node.commands.subscribe(&channel).await {
                Err(error) if error.code() == Some("OOM") => return Ok(()),
                subscribed => subscribed?,
            }
            self.listens_for = Some((session, channel));
        }
        Ok(())
    }

    /// Waits for the next wakeup message for the session. It fails if the connection breaks, or if the
    /// quorum no longer confirms the server as the primary. This method is cancel safe.
    pub(super) async fn message(&mut self) -> RedisResult<String> {
        loop {
            let push = match &mut self.quorum {
                Some(quorum) => tokio::select! {
                    biased;
                    error = quorum.doubt() => return Err(error),
                    push = self.node.pushes.recv() => push,
                },
                None => self.node.pushes.recv().await,
            };

            match push {
                Some(PushInfo { kind: PushKind::Message, data }) => {
                    if let [Value::BulkString(to), text] = &data[..]
                        && self.listens_for.as_ref().is_some_and(|(_, channel)| channel.as_bytes() == to)
                    {
                        return Ok(String::from_redis_value_ref(text)?);
                    }
                }
                Some(PushInfo { kind: PushKind::Disconnection, .. }) | None => {
                    return Err(io::Error::from(io::ErrorKind::ConnectionAborted).into());
                }
                Some(_) => {}
            }
        }
    }

    pub(super) async fn run_batch(
        &mut self,
        session: Uuid,
        arguments: impl FnOnce(&mut Cmd),
    ) -> RedisResult<Value> {
        self.listen(session).await?;
        let mut command = self.keys.script("EVALSHA", &self.batch_digest, session);
        arguments(&mut command);

        match command.query_async(&mut self.node.commands).await {
            // The server's script cache was flushed and the batch did not run, so load the script
            // and retry.
            Err(error) if error.code() == Some("NOSCRIPT") => {
                self.load_script().await?;
                command.query_async(&mut self.node.commands).await
            }
            reply => reply,
        }
    }

    /// Runs a command of `admin.lua`. These commands are rare, so the script is sent in full each
    /// time.
    pub(super) async fn run_admin<T: FromRedisValue>(
        &mut self,
        session: Uuid,
        arguments: impl ToRedisArgs,
    ) -> RedisResult<T> {
        self.run_script(ADMIN, session, arguments).await
    }

    pub(super) async fn run_script<T: FromRedisValue>(
        &mut self,
        script: &str,
        session: Uuid,
        arguments: impl ToRedisArgs,
    ) -> RedisResult<T> {
        let mut command = self.keys.script("EVAL", script, session);
        command.arg(arguments).query_async(&mut self.node.commands).await
    }
}
