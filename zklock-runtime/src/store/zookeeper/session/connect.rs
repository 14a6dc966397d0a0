//! Opens connections, with the TLS settings and the credentials of the address.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use zookeeper_client as zk;

#[cfg(feature = "zookeeper-tls")]
use super::tls::Tls;
use super::{
    connection::{Accepted, Connection},
    io::Tasks,
    probe, race, socket,
};
use crate::{
    background::clock::Tick,
    boxed::outlined,
    error::Error,
    store::zookeeper::{config::Config, errors::is_caused_by},
    typed::{auth_name, library_or_command},
};
#[cfg(feature = "zookeeper-tls")]
use crate::{error::Cause, store::zookeeper::address::Address, unwind::catch_panic};

/// How long a server may take to open a session before the next server is asked too.
const HEAD_START: Duration = Duration::from_millis(250);

/// How long [`may_be_login_race`] waits for a server to accept a connection.
const ACCEPT_LIMIT: Duration = Duration::from_secs(2);

/// The pause before an attempt is repeated because of [`may_be_login_race`].
pub(super) const LOGIN_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Opens a session on any server. Fails once every server has failed, and the caller then retries.
pub(super) async fn connect(
    config: &Config,
    tasks: &Tasks,
    connector: &zk::Connector,
) -> Result<Connection, Error> {
    let accepted = race::first_to_accept(config, None, HEAD_START, |server| {
        let config = config.clone();
        let tasks = tasks.clone();
        let connector = connector.clone();
        async move { attempt(&config, &tasks, connector, server).await }
    });
    Ok(accepted.await?.start(tasks))
}

/// Returns the client library's settings, with the current contents of the TLS files. Every
/// connection gets its settings here, so all are secured alike.
pub(super) async fn connector(config: &Config) -> Result<zk::Connector, Error> {
    config.check_features()?;

    // Disable the library's own retries. The lease is counted from the start of an attempt, so time
    // spent on retries would shorten it.
    // In zookeeper-client 0.11.3, `with_fail_eagerly` makes `connect` try each server once.
    let mut connector =
        zk::Client::connector().with_session_timeout(config.session_timeout).with_fail_eagerly();
    for (scheme, auth) in &config.auth {
        connector = connector.with_auth(scheme, auth);
    }

    #[cfg(feature = "zookeeper-tls")]
    if let Some(tls) = load_tls(&config.address).await? {
        connector = connector.with_tls(tls.options);
    }

    #[cfg(feature = "zookeeper-sasl")]
    if let Some(login) = &config.address.security.sasl {
        connector =
            connector.with_sasl(zk::SaslOptions::digest_md5(login.user.clone(), login.password.clone()));
    }

    Ok(connector)
}

/// Reads the TLS files. Tokio panics if it cannot start a thread for that, which must not end the supervisor.
#[cfg(feature = "zookeeper-tls")]
pub(super) async fn load_tls(address: &Address) -> Result<Option<Tls>, Error> {
    let result = catch_panic("reading the TLS files", Tls::load(address)).await;
    result.map_err(|panic| Error::unavailable(address.servers(), Duration::ZERO, Cause::new(panic)))?
}

/// Makes one attempt to connect to `server`. The library gives a silent server two fifths of the
/// session timeout.
///
/// In zookeeper-client 0.11.3, `Session::reset_timeout` sets that limit.
pub(super) async fn attempt(
    config: &Config,
    tasks: &Tasks,
    connector: zk::Connector,
    server: String,
) -> Result<Accepted, Error> {
    // The client library uses plain text for a server without this prefix, even with TLS options.
    // See `parse_connect_string` in zookeeper-client 0.11.3. `tests/servers/tls/zookeeper.rs` tests this.
    let prefix = if config.address.security.tls.is_some() { "tcp+tls://" } else { "" };
    let endpoint = format!("{prefix}{server}");
    let asked = Tick::now();
    let connected = tasks.connect(async move { connector.connect(&endpoint).await }).await;

    // `None` means that the client library panicked.
    let (client, task) = connected.ok_or_else(|| config.unavailable(None))?;
    let client = client.map_err(|error| match error {
        zk::Error::AuthFailed => Error::refused(None, rejected_login(config)),
        zk::Error::BadArguments(reason) => Error::config((*reason).to_string()),
        error => config.unavailable(Some(error)),
    })?;

    Ok(Accepted { client, task: task.ok_or_else(|| config.unavailable(None))?, server, asked })
}

/// Opens a session for an admin request, whose caller does not retry.
pub(crate) async fn connect_for_request(config: &Config, tasks: &Tasks) -> Result<Connection, Error> {
    let connector = connector(config).await?;
    let mut retries = 12;
    loop {
        let started = Tick::now();
        let error = match connect(config, tasks, &connector).await {
            Ok(client) => return Ok(client),
            Err(error) => outlined(probe::explain(config, started, error)).await,
        };
        if retries == 0 || !may_be_login_race(config, &outlined(config.servers()).await, &error).await {
            return Err(error);
        }
        retries -= 1;
        sleep(LOGIN_RETRY_PAUSE).await;
    }
}

/// Returns whether a healthy server may have caused `error`, so that another attempt is worthwhile.
///
/// The client library sends a digest or SASL login without waiting for the session, and a busy Netty
/// server may answer the two in the wrong order. The library then reports `NoHosts`, as it does if
/// all `servers` are down, so this function checks that one of them accepts connections.
///
/// In zookeeper-client 0.11.3, `Session::start_once` queues the login right behind the connect
/// request. `a_failed_login_is_repeated_on_a_slow_server` in `tests/servers/tls/zookeeper.rs` imitates the
/// failure, but not the wrong order.
pub(super) async fn may_be_login_race(config: &Config, servers: &[String], error: &Error) -> bool {
    let has_login = config.address.security.sasl.is_some() || !config.auth.is_empty();
    if !has_login || !is_caused_by(error, &zk::Error::NoHosts) {
        return false;
    }
    for server in servers {
        if matches!(timeout(ACCEPT_LIMIT, socket::open(server)).await, Ok(Ok(_))) {
            return true;
        }
    }
    false
}

/// Explains `AuthFailed`, which a server also sends if it requires a login and received none.
fn rejected_login(config: &Config) -> String {
    let auth = auth_name();
    let part = library_or_command("scheme", "user");
    match (config.address.security.sasl.is_some(), !config.auth.is_empty()) {
        (true, false) => "ZooKeeper rejected the SASL login; check sasl_user and sasl_password".to_owned(),
        (true, true) => format!(
            "ZooKeeper rejected the SASL login or the credentials ({auth}); check sasl_user, sasl_password, \
             and the {part} and the password of {auth}"
        ),
        (false, true) => format!(
            "ZooKeeper rejected the credentials ({auth}); check the {part} and the password, and whether \
             the servers require SASL"
        ),
        (false, false) => format!(
            "ZooKeeper requires a login; add sasl_user and sasl_password to the address, or use {auth}"
        ),
    }
}
