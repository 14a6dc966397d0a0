//! The connection to Redis, which runs the scripts and receives wakeups.

use std::io;

use redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionAddr, ConnectionInfo, FromRedisValue, InfoDict, PushInfo,
    PushKind, RedisResult, ToRedisArgs, Value, aio::MultiplexedConnection, cmd,
};
use tokio::sync::mpsc;
use uuid::Uuid;

use super::statements::{ADMIN, BATCH, script};

pub(super) struct Connection {
    inner: MultiplexedConnection,
    pushes: mpsc::UnboundedReceiver<PushInfo>,
    /// The session whose wakeups the connection is subscribed to, and the name of its channel.
    listens_for: Option<(Uuid, String)>,
    /// The SHA-1 digest under which the server has cached the [`BATCH`] script.
    batch_digest: String,
}

impl Connection {
    pub(super) async fn open(address: &ConnectionInfo) -> RedisResult<Self> {
        if matches!(address.addr(), ConnectionAddr::TcpTls { .. }) {
            // rustls can panic if no crypto provider is installed. This call does not replace a
            // provider that the application has installed.
            #[allow(deprecated, reason = "it is the provider that sqlx uses, and quick to build")]
            let _ = rustls::crypto::ring::default_provider().install_default();
        }
        let (sender, pushes) = mpsc::unbounded_channel();
        // Disable the `redis` crate's timeouts, because zklock applies its own time limit to each
        // request.
        let config = AsyncConnectionConfig::new()
            .set_push_sender(sender)
            .set_connection_timeout(None)
            .set_response_timeout(None);
        let client = Client::open(address.clone())?;
        let mut connection = client.get_multiplexed_async_connection_with_config(&config).await?;
        let batch_digest = load(&mut connection).await?;
        Ok(Self { inner: connection, pushes, listens_for: None, batch_digest })
    }

    pub(super) async fn info(&mut self) -> RedisResult<InfoDict> {
        cmd("INFO").query_async(&mut self.inner).await
    }

    pub(super) async fn ping(&mut self) -> RedisResult<()> {
        cmd("PING").exec_async(&mut self.inner).await
    }

    /// Subscribes to the channel on which `session` is told that a lock has become free.
    ///
    /// Redis 8 rejects subscriptions while its memory is full. This method ignores that error,
    /// because heartbeats and releases still work and waiters also poll. The next call tries to
    /// subscribe again.
    pub(super) async fn listen(&mut self, session: Uuid) -> RedisResult<()> {
        if self.listens_for.as_ref().is_none_or(|(heard, _)| *heard != session) {
            let channel = format!("zklock:{}", session.simple());
            match self.inner.subscribe(&channel).await {
                Err(error) if error.code() == Some("OOM") => return Ok(()),
                subscribed => subscribed?,
            }
            self.listens_for = Some((session, channel));
        }
        Ok(())
    }

    /// Waits for the next wakeup message for the session. This method is cancel safe.
    pub(super) async fn message(&mut self) -> RedisResult<String> {
        loop {
            match self.pushes.recv().await {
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

    pub(super) async fn send_batch(
        &mut self,
        session: Uuid,
        arguments: impl FnOnce(&mut Cmd),
    ) -> RedisResult<Value> {
        self.listen(session).await?;
        let mut command = script("EVALSHA", &self.batch_digest, session);
        arguments(&mut command);
        match command.query_async(&mut self.inner).await {
            // The server's script cache was flushed and the batch did not run, so load the script
            // and retry.
            Err(error) if error.code() == Some("NOSCRIPT") => {
                load(&mut self.inner).await?;
                command.query_async(&mut self.inner).await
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
        let mut command = script("EVAL", ADMIN, session);
        command.arg(arguments).query_async(&mut self.inner).await
    }
}

async fn load(connection: &mut MultiplexedConnection) -> RedisResult<String> {
    cmd("SCRIPT").arg("LOAD").arg(BATCH).query_async(connection).await
}
