//! Keeps a session alive, and replaces it when it ends.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    Session,
    connection::Connection,
    ensemble_check,
    heartbeats::{Heartbeat, Heartbeats},
    io::Io,
    probe, reconnect,
};
use crate::{
    background::clock::Tick,
    backoff::Backoff,
    boxed::{boxed, outlined},
    error::LostReason,
    observe::log,
    store::zookeeper::{
        call::common::Current,
        config::Config,
        nodes::watches::{node_gone, stands},
    },
};

/// How long to wait for a session to close. A reachable server replies within about a millisecond.
const CLOSING: Duration = Duration::from_secs(2);

/// The number of consecutive heartbeats that a server may refuse, as it does when it throttles,
/// before the session moves to another server. They take about a third of the session timeout.
const MAX_REFUSALS: u32 = 3;

/// Keeps a session alive with heartbeats. If the session may have expired, this marks its locks as
/// lost and opens a new session. Runs until the store closes.
pub(crate) async fn supervise(
    config: Arc<Config>,
    mut session: Arc<Session>,
    io: Io,
    current: watch::Sender<Current>,
    mut closing: watch::Receiver<bool>,
) {
    loop {
        current.send_replace(Current::Live(session.clone()));

        let mut split = None;
        let reason = tokio::select! {
            reason = Monitor::new(&session).run() => reason,
            error = ensemble_check::differ(&session) => {
                log!(warn: %error, "zklock is abandoning the session, because the ZooKeeper servers belong \
                    to different ensembles; correct the server list");
                split = Some(error);
                LostReason::SessionExpired
            }
            _ = closing.wait_for(|closing| *closing) => LostReason::Closed,
        };

        if reason == LostReason::Closed {
            // Publish `Closed` before ending the session. Otherwise its waiting calls would try to
            // start again on a new session.
            current.send_replace(Current::Closed);
            let mut is_confirmed = session.delay_releases();
            session.end(reason);
            if timeout(CLOSING, reconnect::close(&session)).await.is_ok() {
                *is_confirmed = true;
            } else {
                log!(debug: "the session was not closed in time; the server ends it when it times out, so no \
                    action is needed");
            }
            break;
        }

        log!(warn: session = %format_args!("{:#x}", session.id()), %reason,
            "the session has ended, so this process has lost any locks that it held; zklock is opening a new \
            one");
        current.send_replace(Current::None(split));
        session.end(reason);

        let next = tokio::select! {
            next = reopen(&config, &io, &current, session.timeout) => next,
            _ = closing.wait_for(|closing| *closing) => {
                current.send_replace(Current::Closed);
                break;
            }
        };

        // Close the old session only now that a server replies. If only the replies were lost, each
        // earlier attempt would have extended that session, and kept its abandoned locks taken.
        let old = std::mem::replace(&mut session, next);
        io.tasks.spawn(async move {
            let _ = timeout(old.timeout, reconnect::close(&old)).await;
        });
        log!(info: session = %format_args!("{:#x}", session.id()), "opened a new session");
    }

    drop(session);
    if timeout(CLOSING, io.end()).await.is_err() {
        log!(debug: "the ZooKeeper I/O thread did not stop in time");
    }
    // Dropping this sender lets `close` return.
    drop(current);
}

async fn reopen(
    config: &Arc<Config>,
    io: &Io,
    current: &watch::Sender<Current>,
    negotiated: Duration,
) -> Arc<Session> {
    let (patience, longest_pause) = bounds(negotiated);
    let mut backoff = Backoff::new(Duration::from_millis(100), longest_pause);
    loop {
        // Pause with jitter, because many clients lose their sessions together and must not all
        // reconnect at once.
        backoff.pause().await;

        let started = Tick::now();
        let opened = timeout(patience, outlined(Session::open(config, &io.tasks))).await;
        let error = match opened {
            Ok(Ok(next)) => match ensemble_check::check_at_connect(&next, Tick::now() + next.timeout).await {
                Ok(()) => return next,
                Err(error) => error,
            },
            Ok(Err(error)) => outlined(probe::explain_reconnect(config, started, error)).await,
            Err(_) => config.unavailable(None),
        };

        log!(warn: %error, "cannot open a new session with ZooKeeper; zklock keeps retrying, and calls \
            cannot acquire locks until it succeeds");
        config.record_failure(&error);
        current.send_replace(Current::None(Some(error)));
    }
}

/// Returns the time limit for opening a session, and the longest pause between attempts. Both
/// derive from the session timeout that the server last negotiated. The configured timeout is not
/// used, because it may be far shorter than this server needs.
fn bounds(negotiated: Duration) -> (Duration, Duration) {
    let (short, long) = (Duration::from_secs(1), Duration::from_secs(5));
    (2 * negotiated.max(long), negotiated.clamp(short, long))
}

/// Sends a session's heartbeats, and monitors its connection, its lease and its held nodes.
struct Monitor<'a> {
    session: &'a Arc<Session>,
    /// Contains one task while the session has no connection, and is empty otherwise.
    reconnecting: JoinSet<Option<(Connection, Heartbeat)>>,
    heartbeats: Heartbeats,
    /// The lease deadline whose expiry has already been handled.
    loss: Option<Tick>,
    /// Locks were lost when the lease expired, and the lease has not been renewed since.
    has_lost: bool,
    /// The time at which we abandon the session, unless a heartbeat is answered first.
    last_chance: Option<Instant>,
    /// The unanswered heartbeats of the current connection.
    in_flight: JoinSet<Option<Answered>>,
    /// The number of heartbeats that have failed since the last one was answered.
    failures: u32,
    next_heartbeat: Instant,
    /// The time at which we last sent a heartbeat as a write, which proves a quorum. It is reset to
    /// `None` when a heartbeat fails.
    wrote: Option<Tick>,
    next_sweep: Instant,
    /// Held nodes without a watch are polled in rotation. This is the index at which the next round
    /// starts.
    poll_cursor: usize,
    /// Alive while the task that polls unwatched nodes is running.
    polling: Weak<()>,
}

struct Answered {
    heartbeat: Heartbeat,
    /// Whether a quorum committed the heartbeat.
    is_write: bool,
}

impl<'a> Monitor<'a> {
    fn new(session: &'a Arc<Session>) -> Self {
        let now = Instant::now();
        Self {
            session,
            reconnecting: JoinSet::new(),
            heartbeats: Heartbeats::anew(session.asked, session.timeout),
            loss: None,
            has_lost: false,
            last_chance: None,
            failures: 0,
            in_flight: JoinSet::new(),
            next_heartbeat: now,
            wrote: None,
            next_sweep: now + Duration::from_secs(1),
            poll_cursor: 0,
            polling: Weak::new(),
        }
    }

    /// Runs until the session ends or must be abandoned, and returns the reason.
    async fn run(mut self) -> LostReason {
        let session = self.session;
        loop {
            let connection = session.connection_handle();
            let valid_until = session.lease.valid_until();

            tokio::select! {
                biased;
                () = session.ended() => return LostReason::SessionExpired,
                () = connection.ended(), if self.is_connected() => {
                    if connection.has_session_ended() {
                        return LostReason::SessionExpired;
                    }
                    self.disconnected();
                }
                Some(reconnected) = self.reconnecting.join_next() => {
                    let Ok(Some((connection, write))) = reconnected else { return LostReason::SessionExpired };
                    self.reconnected(connection, write);
                }
                Some(outcome) = self.in_flight.join_next() => {
                    if let Ok(Some(Answered { heartbeat, is_write })) = outcome {
                        self.confirmed(heartbeat, is_write);
                    } else {
                        self.wrote = None;
                        self.failures += 1;
                        if self.failures == MAX_REFUSALS {
                            connection.abort().await;
                        }
                    }
                }
                () = sleep(valid_until.remaining()), if self.loss != Some(valid_until) => {
                    // Check the clock, because the timer may fire slightly early.
                    if Tick::now() >= valid_until {
                        self.loss = Some(valid_until);
                        self.has_lost |= session.lapse();

                        // The lease has expired, but give the session a twentieth of its timeout to
                        // recover before we abandon it. If this process was merely paused, the
                        // heartbeat replies arrive at once.
                        let chance = Instant::now() + session.timeout / 20;
                        self.last_chance = session.has_nodes().then_some(chance);
                    }
                }
                () = sleep_until(self.last_chance.unwrap_or(self.next_heartbeat)), if self.last_chance.is_some() => {
                    return LostReason::Unconfirmed;
                }
                () = sleep_until(self.next_heartbeat) => {
                    // Only a server can report that the session has expired, so stop waiting for one
                    // when that has probably happened. An open connection gets more time, because its
                    // server may only be slow.
                    let limit = if self.is_connected() { 2 * session.timeout } else { session.timeout * 7 / 5 };
                    if session.last_confirmed().elapsed() > limit {
                        log!(warn: ?limit, "no heartbeat was answered in time; zklock gives up the session \
                            and its locks, so check the connection to ZooKeeper");
                        return LostReason::SessionExpired;
                    }

                    self.heartbeat();
                }
                () = sleep_until(self.next_sweep) => self.sweep(),
            }
        }
    }

    fn is_connected(&self) -> bool {
        self.reconnecting.is_empty()
    }

    fn confirmed(&mut self, heartbeat: Heartbeat, is_write: bool) {
        self.last_chance = None;
        self.failures = 0;
        self.session.config.last_cause.set(None);
        self.heartbeats.answered(heartbeat);
        self.session.confirm(heartbeat.sent, &self.heartbeats, is_write);
        self.next_heartbeat =
            self.next_heartbeat.min(Instant::now() + Heartbeats::pause(self.session.timeout));
        if self.has_lost && self.session.lease.verdict(Tick::now()).is_none() {
            self.has_lost = false;
            log!(info: "session confirmed again; ZooKeeper answers heartbeats, so no action is needed");
        }
    }

    fn disconnected(&mut self) {
        log!(debug: "disconnected");
        self.session.lease.connected(false);
        self.in_flight = JoinSet::new();
        self.reconnecting.spawn(boxed(reconnect::reconnect(self.session.clone())));
    }

    /// Starts to use a new connection, on which a quorum has committed `write`.
    fn reconnected(&mut self, connection: Connection, write: Heartbeat) {
        log!(debug: server = %connection.handle.server, "connected again");
        // A reconnect restarts the session's timeout on the leader, so discard the old heartbeats.
        self.heartbeats = Heartbeats::anew(connection.handle.asked, self.session.timeout);
        self.wrote = Some(write.sent);
        self.session.replace_connection(connection);
        self.confirmed(write, true);
    }

    fn heartbeat(&mut self) {
        self.next_heartbeat = Instant::now() + Heartbeats::interval(self.session.timeout);
        // Skip this heartbeat if we are disconnected or more than 16 are unanswered. Heartbeats
        // fail when their connection breaks, so that many can pile up only if the ZooKeeper client
        // has hung.
        if !self.is_connected() || self.in_flight.len() > 16 {
            return;
        }
        let is_write = self.must_write();
        if is_write {
            self.wrote = Some(Tick::now());
        }
        self.in_flight.spawn(boxed(heartbeat(self.session.clone(), is_write)));
    }

    /// Returns whether the next heartbeat must be a write, to prove a quorum. A session without
    /// nodes has nothing to lose, so it writes only after a reconnect.
    fn must_write(&self) -> bool {
        let timeout = self.session.timeout;
        // Send at most one write heartbeat per sixth of the timeout, even if the last one was
        // refused or is still unanswered.
        self.wrote.is_none_or(|sent| sent.elapsed() >= timeout / 6)
            && self.session.unwritten_for() >= timeout / 3
            && self.session.has_nodes()
    }

    fn sweep(&mut self) {
        self.next_sweep = Instant::now() + Duration::from_secs(1);

        let mut others = Vec::new();
        for (node, permit) in self.session.unwatched() {
            let Some(permit) = permit else {
                others.push(node);
                continue;
            };

            let session = self.session.clone();
            // This task ends when the node is deleted or the session ends.
            self.session.tasks.spawn(async move {
                let _permit = permit;
                if node_gone(&session, &node).await.is_ok() {
                    session.on_node_deleted(&node);
                }
            });
        }

        // The polling task owns the `Arc` behind `self.polling`, so only one such task runs at a time.
        if others.is_empty() || self.polling.strong_count() > 0 {
            return;
        }

        // Poll the nodes round-robin. This is approximate, because their order can change between
        // sweeps.
        let next = self.poll_cursor % others.len();
        let all = others.len();
        others.rotate_left(next);
        others.truncate(POLLS_PER_SWEEP);
        self.poll_cursor = (next + others.len()) % all;

        let session = self.session.clone();
        let polling = Arc::new(());
        self.polling = Arc::downgrade(&polling);
        self.session.tasks.spawn(async move {
            // Poll one node at a time, to use little memory.
            for node in others {
                if let Ok(false) = stands(&session, &node.path(), Some(node.czxid)).await {
                    session.on_node_deleted(&node);
                }
            }
            drop(polling);
        });
    }
}

/// The maximum number of held locks that are polled per second when the session has too many
/// watches to watch them all.
const POLLS_PER_SWEEP: usize = 200;

/// Sends one heartbeat: a write, which needs a quorum, or a `sync`, which needs the leader. A read
/// is not enough, because an isolated follower answers reads for seconds after the leader has
/// expired the session.
///
/// In ZooKeeper 3.8.0, `FollowerRequestProcessor` forwards writes and `sync` to the leader, but no
/// reads. `a_holder_on_an_isolated_follower_stops_before_the_next_grant` in
/// `store/zookeeper/tests/ensemble.rs` tests this.
async fn heartbeat(session: Arc<Session>, is_write: bool) -> Option<Answered> {
    let sent = Tick::now();
    let client = session.client().ok()?;
    let answered =
        if is_write { session.check_quorum(&client).await } else { client.sync("/").await.map(|()| false) };
    let heartbeat = Heartbeat { sent, answered: Tick::now() };
    Some(Answered { heartbeat, is_write: answered.ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_timeout_does_not_keep_a_session_from_being_opened() {
        let ms = Duration::from_millis;
        assert_eq!(bounds(ms(0)), (ms(10_000), ms(1000)));
        assert_eq!(bounds(ms(4000)), (ms(10_000), ms(4000)));
        assert_eq!(bounds(ms(40_000)), (ms(80_000), ms(5000)));
    }
}
