//! Moves a session to a new connection.
//!
//! The client library's own reconnects can outlast the lease. It may wait again for the server that
//! has just gone silent, its pauses double in every round, its list of servers is fixed, and it
//! ends the session if one server rejects the login. Its only setting for this, the connection
//! timeout, would also disconnect from a server that is merely slow.
//!
//! In zookeeper-client 0.11.3, see `Session::serve`, `Session::start` and
//! `IterableEndpoints::timeout`. `store/zookeeper/tests/reconnects.rs` has a test for each of these
//! cases.

use std::{sync::Arc, time::Duration};

use tokio::{task::JoinSet, time::sleep};
use zookeeper_client as zk;

use super::{Session, connect, connection::Connection, heartbeats::Heartbeat, probe, race};
use crate::{
    background::clock::Tick,
    backoff::Backoff,
    boxed::{boxed, outlined},
    error::Error,
    observe::{Throttle, log},
    store::zookeeper::errors::is_caused_by,
};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), race::RETRY_PAUSE);

/// The shortest time between two probes for the cause of an outage.
const PROBE_PAUSE: Duration = Duration::from_secs(2);

/// Connects to any server that is part of a quorum, and returns the connection with the write that
/// proved the quorum. Retries until it is dropped, and returns `None` if the session cannot continue.
///
/// A new client does not tell the server which transactions the session has seen, so a deposed
/// leader would accept it and serve stale reads. A server that has committed our write has also
/// applied every earlier transaction. No other request may use the connection before that write.
///
/// In zookeeper-client 0.11.3, `SessionInfo::last_zxid` is always zero, which passes the check in
/// `ZooKeeperServer.processConnectRequest` of ZooKeeper 3.8.0.
/// `g01_a_new_connection_is_not_used_before_it_has_committed_a_write` in
/// `store/zookeeper/tests/reconnects.rs` tests this.
pub(super) async fn reconnect(session: Arc<Session>) -> Option<(Connection, Heartbeat)> {
    let mut suspect = session.connection_handle().server;
    let mut head_start = first_head_start(&session);
    let mut backoff = BACKOFF;

    loop {
        let connection = resume(&session, &suspect, head_start, cause_recorder(&session)).await?;
        if connection.session_timeout() < session.timeout {
            log!(warn: server = %connection.handle.server, timeout = ?connection.session_timeout(),
                "a server has shortened the session, so zklock gives up its locks and opens a new session; \
                use the same maxSessionTimeout on all servers");
            // Dropping an open connection would free the locks before their holders are told.
            connection.handle.abort().await;
            return None;
        }

        let sent = Tick::now();
        match session.check_quorum(&connection).await {
            Ok(true) => return Some((connection, Heartbeat { sent, answered: Tick::now() })),
            Ok(false) => {
                log!(warn: "the session could not be verified after a reconnect, because its nodes were \
                    deleted; zklock gives up the session's locks and opens a new session");
                connection.handle.abort().await;
                return None;
            }
            Err(zk::Error::Throttled) => {}
            // An overlapping attempt may have moved the session to another server. Overlap less, or
            // that could happen again and again on a slow network.
            Err(_) => head_start = (2 * head_start).min(session.timeout),
        }

        connection.handle.abort().await;
        suspect.clone_from(&connection.handle.server);
        backoff.pause().await;
    }
}

/// Returns a function that finds out why an attempt has failed, and records that for the waiting calls. Its
/// probe runs in a separate task, so that it cannot delay the next attempt. Dropping the function stops it.
fn cause_recorder(session: &Session) -> impl FnMut(Error) {
    let mut probing = JoinSet::new();
    let warning = Arc::new(Throttle::default());

    move |error| {
        if probing.is_empty() || probing.try_join_next().is_some() {
            let config = session.config.clone();
            let warning = warning.clone();
            probing.spawn(boxed(async move {
                let error = probe::explain_reconnect(&config, Tick::now(), error).await;
                if !error.is_retryable() && warning.try_pass(Tick::now()) {
                    log!(warn: %error, "cannot reconnect to ZooKeeper, probably because a login or a \
                        certificate has changed or expired; zklock keeps retrying");
                }

                config.record_failure(&error);
                sleep(PROBE_PAUSE).await;
            }));
        }
    }
}

/// Waits until the servers have closed a session that has ended in this process, which frees its
/// locks. Reconnects if necessary, and retries until it is dropped.
pub(super) async fn close(session: &Arc<Session>) {
    let mut handle = session.connection_handle();
    loop {
        handle.ended().await;
        if handle.has_session_ended() {
            return;
        }
        let Some(connection) = resume(session, &handle.server, first_head_start(session), drop).await else {
            return;
        };
        // Dropping the connection sends the request to close the session.
        handle = connection.handle.clone();
    }
}

/// When a server's silence is noticed, at least a fifth of the session timeout remains of the
/// lease. A second silent server may use up half of that.
fn first_head_start(session: &Session) -> Duration {
    (session.timeout / 10).min(Duration::from_secs(1))
}

/// Retries until a server accepts the session. Returns `None` if the session has expired, or if the
/// server has put the connection into another session.
///
/// In zookeeper-client 0.11.3, `handle_connect_response` accepts another session id or a shorter
/// timeout without an error. `store/zookeeper/tests/session_swap.rs` tests the id, and
/// `tests/servers/zookeeper/settings.rs` tests the timeout.
async fn resume(
    session: &Arc<Session>,
    suspect: &str,
    head_start: Duration,
    mut on_failure: impl FnMut(Error),
) -> Option<Connection> {
    let attempt = |server| {
        let session = session.clone();
        async move {
            // The TLS files may be missing or half written. The previous ones are then the best choice.
            if let Ok(current) = connect::connector(&session.config).await {
                *session.connector.lock() = current;
            }

            let connector = session.connector.lock().clone();
            let connector =
                connector.with_session_timeout(session.timeout).with_session(session.credentials.clone());
            outlined(connect::attempt(&session.config, &session.tasks, connector, server)).await
        }
    };

    let mut backoff = BACKOFF;
    loop {
        match race::first_to_accept(&session.config, Some(suspect), head_start, attempt).await {
            Ok(accepted) if accepted.client.session_id().0 == session.id() => {
                return accepted.start(&session.tasks).with_chroot(session.config.address.chroot());
            }
            Err(error) if !is_caused_by(&error, &zk::Error::SessionExpired) => {
                log!(debug: %error, "no server has accepted the session yet; zklock keeps retrying");
                on_failure(error);
                backoff.pause().await;
            }
            Ok(_) | Err(_) => return None,
        }
    }
}
