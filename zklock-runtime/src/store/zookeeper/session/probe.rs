//! Finds out why no server has accepted a connection.
//!
//! The client library reports a failed connection as "no available hosts", unless the server has
//! rejected the login or the session. A wrong certificate would therefore look like an outage and
//! be retried forever. After such a failure, we contact each server ourselves. A probe opens no
//! session, and sends no credentials except the client certificate.
//!
//! In zookeeper-client 0.11.3, `Session::start_once` only logs the cause. `mistakes_are_named` in
//! `tests/servers/tls/zookeeper.rs` tests this.

use std::{io, time::Duration};

use futures_util::future::join_all;
use tokio::time::timeout;

use super::socket::{MAX_ANSWER, exchange};
#[cfg(feature = "zookeeper-tls")]
use super::{connect::load_tls, tls::Tls};
use crate::{
    background::clock::Tick,
    boxed::boxed,
    error::{Cause, Error},
    store::zookeeper::{address::Address, config::Config},
};

/// The time limit for probing one server, and for its answer to a command.
const TIME_LIMIT: Duration = Duration::from_secs(4);

/// The time limit for probing servers of which one is probably silent.
const SHORT_LIMIT: Duration = Duration::from_millis(500);

const NO_QUORUM: &str = "the server is starting or has lost its quorum; a majority of the ensemble must run and be \
                         able to reach each other";
const CLOSED_AT_ONCE: &str = "the connection was accepted and then closed; this host may have reached the server's \
                              connection limit (maxClientCnxns), or a proxy may have no server behind it";

/// How an address says to talk to its servers.
#[derive(Clone)]
enum Transport {
    Plain,
    #[cfg(feature = "zookeeper-tls")]
    Tls(std::sync::Arc<Tls>),
}

/// Returns a more precise error than `error`, with which an attempt to connect has failed. The
/// attempt began at `started`. Errors other than [`Error::Unavailable`] are returned unchanged.
///
/// The result is permanent only if every server shows a mistake. Otherwise a server that is down
/// now may accept the same settings later.
pub(crate) async fn explain(config: &Config, started: Tick, error: Error) -> Error {
    // A TLS port closes a plain connection at once. If the attempt was slow, a server is probably
    // unreachable, and a probe would only delay the next attempt.
    let is_outage = config.address.security.tls.is_none() && started.elapsed() > TIME_LIMIT / 2;
    if is_outage || !matches!(error, Error::Unavailable { .. }) {
        return explain_outage(config, started, error).await;
    }

    let probe_started = Tick::now();
    let Ok(probed) = on_each_server(&config.address, Transport::mistake).await else { return error };

    let is_permanent = probed.iter().all(|(_, mistake)| mistake.is_some());
    match probed.into_iter().find_map(|(_, mistake)| mistake) {
        Some(mistake) if is_permanent => mistake,
        Some(mistake) => {
            Error::unavailable(config.address.servers(), Duration::ZERO, Cause::new(mistake.to_string()))
        }
        // No server was silent, so the next probe gets its full time. With `SHORT_LIMIT`, a slow server
        // would be reported as down, and an admin request would not repeat its login.
        None if probe_started.elapsed() < TIME_LIMIT => explain_outage(config, Tick::now(), error).await,
        None => explain_outage(config, started, error).await,
    }
}

/// Like [`explain`], for an address that has worked before. A certificate may have expired since
/// then, but the settings of a plain address are not in doubt.
pub(super) async fn explain_reconnect(config: &Config, started: Tick, error: Error) -> Error {
    if config.address.security.tls.is_some() {
        explain(config, started, error).await
    } else {
        explain_outage(config, started, error).await
    }
}

/// Like [`explain`], but only reports the state of each server, so the result is always retryable.
/// Returns `error` unchanged if any server seems to work.
async fn explain_outage(config: &Config, started: Tick, error: Error) -> Error {
    if !matches!(error, Error::Unavailable { .. }) {
        return error;
    }
    let limit = if started.elapsed() > TIME_LIMIT / 4 { SHORT_LIMIT } else { TIME_LIMIT };
    let probe = move |transport: Transport, server: String| async move {
        transport.ask_within(limit, &server, "srvr").await.err()
    };
    let Ok(probed) = on_each_server(&config.address, probe).await else { return error };
    let failures: Option<Vec<_>> = probed.into_iter().map(|(_, failure)| failure).collect();
    let Some(failures) = failures else { return error };

    let lacks_quorum = failures.iter().any(|failure| failure.lacks_quorum);
    let reasons = failures.into_iter().map(|failure| failure.reason).collect::<Vec<_>>().join("; ");
    let cause = if lacks_quorum { Cause::answered(reasons) } else { Cause::new(reasons) };
    Error::unavailable(config.address.servers(), Duration::ZERO, cause)
}

impl Config {
    /// Sends a four-letter command to each server. Returns the servers in the order of the address,
    /// each with its answer or with the reason why there is none.
    pub(crate) async fn ask_servers(
        &self,
        command: &'static str,
    ) -> Result<Vec<(String, Result<String, String>)>, Error> {
        on_each_server(&self.address, move |transport, server| async move {
            let answer = transport.ask_within(TIME_LIMIT, &server, command).await;
            if answer.is_err()
                && let Some(mistake) = transport.mistake(server.clone()).await
            {
                return Err(mistake.to_string());
            }
            answer.map_err(|failure| failure.reason)
        })
        .await
    }
}

/// Runs `probe` for all servers concurrently, and returns the results in the order of the address.
async fn on_each_server<T, F>(
    address: &Address,
    probe: impl Fn(Transport, String) -> F,
) -> Result<Vec<(String, T)>, Error>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    #[cfg(feature = "zookeeper-tls")]
    let transport = load_tls(address).await?.map_or(Transport::Plain, |tls| Transport::Tls(tls.into()));
    #[cfg(not(feature = "zookeeper-tls"))]
    let transport = Transport::Plain;
    let servers: Vec<_> = address.servers().split(',').map(str::to_owned).collect();
    let results =
        join_all(servers.iter().map(|server| boxed(probe(transport.clone(), server.clone())))).await;
    Ok(servers.into_iter().zip(results).collect())
}

/// Why a server cannot serve clients.
struct Failure {
    reason: String,
    lacks_quorum: bool,
}

impl Transport {
    /// Returns the answer to a four-letter command, or the reason why `server` cannot serve clients.
    async fn ask_within(&self, limit: Duration, server: &str, command: &str) -> Result<String, Failure> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, TimedOut, UnexpectedEof};

        let answer = timeout(limit, self.ask(server, command)).await.unwrap_or_else(|_| Err(TimedOut.into()));
        let reason = match answer.map(|answer| String::from_utf8_lossy(&answer).into_owned()) {
            Ok(answer) if answer.contains("not currently serving") || answer.contains("Mode: read-only") => {
                return Err(Failure { reason: format!("{server}: {NO_QUORUM}"), lacks_quorum: true });
            }
            Ok(answer) if !answer.is_empty() => return Ok(answer),
            Err(error) if !matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) => {
                &error.to_string()
            }
            Ok(_) | Err(_) => CLOSED_AT_ONCE,
        };
        Err(Failure { reason: format!("{server}: {reason}"), lacks_quorum: false })
    }

    async fn ask(&self, server: &str, command: &str) -> io::Result<Vec<u8>> {
        match self {
            Self::Plain => exchange(server, command.as_bytes(), MAX_ANSWER).await,
            #[cfg(feature = "zookeeper-tls")]
            Self::Tls(tls) => tls.exchange(server, command.as_bytes()).await,
        }
    }

    /// Returns an error if `server` shows that it cannot be reached with this transport. A server
    /// that only closes the connection shows nothing, because it may be starting or overloaded.
    async fn mistake(self, server: String) -> Option<Error> {
        let probing = async {
            match self {
                Self::Plain => expects_tls(&server).await,
                #[cfg(feature = "zookeeper-tls")]
                Self::Tls(tls) => tls.mistake(&server).await,
            }
        };
        timeout(TIME_LIMIT, probing).await.ok()?
    }
}

/// Returns an error if `server` answers an empty TLS `ClientHello` with a TLS alert, and does not
/// answer in plain text. This check needs no TLS library. A plain port closes the connection after
/// the `ClientHello` without an answer.
async fn expects_tls(server: &str) -> Option<Error> {
    const EMPTY_HELLO: [u8; 9] = [0x16, 3, 1, 0, 4, 1, 0, 0, 0];
    const ALERT: [u8; 2] = [0x15, 3];

    if !exchange(server, &EMPTY_HELLO, ALERT.len()).await.ok()?.starts_with(&ALERT) {
        return None;
    }

    // With `client.portUnification`, one port accepts both TLS and plain text. That port answers a
    // four-letter command even while the server has no quorum. The line break makes the command as
    // long as the header of a TLS record, for which a TLS port would otherwise wait.
    let rejects_plain_text = match exchange(server, b"srvr\n", 1).await {
        Ok(answer) => !answer.first().is_some_and(u8::is_ascii_alphabetic),
        Err(error) => error.kind() == io::ErrorKind::ConnectionReset,
    };

    let advice =
        "the port expects TLS; add the option tls_ca=FILE to the address, or use the server's plain port";
    rejects_plain_text.then(|| Error::cannot_connect(server, advice))
}
