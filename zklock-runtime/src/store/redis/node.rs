//! A connection to one server, which may be a primary, a sentinel or a node of a cluster.

use std::{collections::HashMap, path::Path};

use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, FromRedisValue, PushInfo, RedisConnectionInfo,
    RedisResult, TlsCertificates, Value, aio::MultiplexedConnection, cmd,
};
use tokio::sync::mpsc;

use super::address::{Address, connection_info};
use crate::{error::Error, store::crypto};

/// A connection that stays with one server, and that never reconnects or follows a redirect by
/// itself. The store must see every change of server, so that it can wait for forgotten holders.
pub(super) struct Node {
    pub(super) server: ConnectionAddr,
    pub(super) commands: MultiplexedConnection,
    pub(super) pushes: mpsc::UnboundedReceiver<PushInfo>,
}

impl Node {
    /// Connects to `server` and logs in. The caller limits the time.
    pub(super) async fn open(
        address: &Address,
        server: &ConnectionAddr,
        login: &RedisConnectionInfo,
    ) -> Result<Self, Error> {
        let failed = |error| address.not_connected(server, error);
        if matches!(server, ConnectionAddr::TcpTls { .. }) {
            crypto::install_provider();
        }
        let info = connection_info(server, login).map_err(failed)?;
        let client = match &address.ca_file {
            Some(file) => Client::build_with_tls(info, read_ca_file(file)?)
                .map_err(|error| unusable_ca_file(file, &error.to_string()))?,
            None => Client::open(info).map_err(failed)?,
        };
        let (sender, pushes) = mpsc::unbounded_channel();
        // Disable the `redis` crate's timeouts, because zklock applies its own time limit to each
        // request.
        let config = AsyncConnectionConfig::new()
            .set_push_sender(sender)
            .set_connection_timeout(None)
            .set_response_timeout(None);
        let commands = client.get_multiplexed_async_connection_with_config(&config).await.map_err(failed)?;
        Ok(Self { server: server.clone(), commands, pushes })
    }

    /// Returns `standalone`, `sentinel` or `cluster`. Unlike `INFO`, `HELLO` needs no right.
    pub(super) async fn mode(&mut self) -> RedisResult<String> {
        let hello: HashMap<String, Value> = cmd("HELLO").arg(3).query_async(&mut self.commands).await?;
        Ok(hello.get("mode").and_then(|mode| String::from_redis_value_ref(mode).ok()).unwrap_or_default())
    }
}

/// Reads the CA file. Each connection reads it anew, so a replaced file needs no restart.
fn read_ca_file(file: &Path) -> Result<TlsCertificates, Error> {
    // The other errors quote `file`, and pasted PEM text may include a private key.
    if file.to_string_lossy().contains("-----BEGIN") {
        let reason = "the option `ca` takes the path of a file, not its content".to_owned();
        return Err(Error::Config { reason });
    }
    let pem = std::fs::read(file).map_err(|error| unusable_ca_file(file, &error.to_string()))?;
    if !String::from_utf8_lossy(&pem).contains("BEGIN CERTIFICATE") {
        return Err(unusable_ca_file(file, "it contains no certificate in PEM format"));
    }
    Ok(TlsCertificates { client_tls: None, root_cert: Some(pem) })
}

fn unusable_ca_file(file: &Path, reason: &str) -> Error {
    Error::Config { reason: format!("the CA file {} for Redis cannot be used: {reason}", file.display()) }
}
