use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};
use tracing::{debug, info, warn};
use zookeeper_client as zk;

use super::{
    backoff::Backoff,
    config::Config,
    heard::{Heard, Heartbeat},
    home::Current,
    io::Io,
    session::Session,
    watched::{node_gone, stands},
    witness, worlds,
};
use crate::{background::clock::Tick, error::LostReason, observe::tell};

/// How long a closed session is waited for: the server answers in a millisecond, if it is there.
const CLOSING: Duration = Duration::from_secs(2);

/// Keeps a session: beats for it, ends its holds when it is lost or may be, and builds the next one.
pub(super) async fn supervise(
    config: Arc<Config>,
    first: (Arc<Session>, zk::StateWatcher),
    io: Io,
    current: watch::Sender<Current>,
    closing: watch::Receiver<bool>,
) {
    keep(&config, first, &io, &current, closing).await;
    if timeout(CLOSING, io.end()).await.is_err() {
        tell(|| debug!(target: "zklock", "the thread that speaks with the server has not ended in time"));
    }
    // Whoever closes waits until this end is dropped.
    drop(current);
}

async fn keep(
    config: &Arc<Config>,
    first: (Arc<Session>, zk::StateWatcher),
    io: &Io,
    current: &watch::Sender<Current>,
    mut closing: watch::Receiver<bool>,
) {
    let (mut session, mut states) = first;
    loop {
        current.send_replace(Current::Live(session.clone()));
        let mut split = None;
        let reason = tokio::select! {
            reason = Pulse::new(&session).run(&mut states) => reason,
            error = worlds::differ(&session) => {
                tell(|| warn!(target: "zklock", %error, "the session is given up"));
                split = Some(error);
                LostReason::SessionExpired
            }
            _ = closing.wait_for(|closing| *closing) => LostReason::Closed,
        };
        if reason == LostReason::Closed {
            // Before the holds end, so that nobody starts anew.
            current.send_replace(Current::Closed);
            session.end(reason);
            let closed = async { while !states.changed().await.is_terminated() {} };
            if timeout(CLOSING, closed).await.is_err() {
                tell(
                    || debug!(target: "zklock", "the session was not closed in time; the server ends it when it times out"),
                );
            }
            return;
        }
        tell(
            || warn!(target: "zklock", session = %format_args!("{:#x}", session.id()), %reason, "session over, building a new one"),
        );
        current.send_replace(Current::None(split));
        if !session.validity.is_connected() {
            // Its requests may still arrive, and would keep from others what was given up.
            session.valve.shut();
        }
        session.end(reason);
        let next = tokio::select! {
            next = reopen(config, io, current, session.timeout) => next,
            _ = closing.wait_for(|closing| *closing) => {
                current.send_replace(Current::Closed);
                return;
            }
        };
        // The servers answer again, and are told now that the last session is over.
        session.valve.open();
        (session, states) = next;
        tell(|| info!(target: "zklock", session = %format_args!("{:#x}", session.id()), "new session"));
    }
}

async fn reopen(
    config: &Arc<Config>,
    io: &Io,
    current: &watch::Sender<Current>,
    negotiated: Duration,
) -> (Arc<Session>, zk::StateWatcher) {
    let (patience, longest_pause) = bounds(negotiated);
    let mut backoff = Backoff::new(Duration::from_millis(100), longest_pause);
    loop {
        // Many clients lose their sessions together: they must not come back together.
        backoff.pause().await;
        let opened = timeout(patience, Session::open(config, io.tasks())).await;
        let error = match opened {
            Ok(Ok(next)) => match worlds::first_look(&next.0, Tick::now() + next.0.timeout).await {
                Ok(()) => return next,
                Err(error) => error,
            },
            Ok(Err(error)) => error,
            Err(_) => config.unavailable(None),
        };
        tell(|| warn!(target: "zklock", %error, "no new session yet"));
        current.send_replace(Current::None(Some(error)));
    }
}

/// How long one try to open a session may take, and the longest pause between two, given the timeout that the last
/// session had. Not the one that was asked for: the server raises what is too short for it, so that what suits the
/// server may take longer than that.
fn bounds(negotiated: Duration) -> (Duration, Duration) {
    let (short, long) = (Duration::from_secs(1), Duration::from_secs(5));
    (2 * negotiated.max(long), negotiated.clamp(short, long))
}

/// What happens to a session while it lives.
struct Pulse<'a> {
    session: &'a Arc<Session>,
    link: Link,
    /// The connection stood then, before the leader can have been asked about the session on another one.
    stood: Tick,
    heard: Heard,
    /// The validity ran out then, and the holds were ended for it.
    loss: Option<Tick>,
    /// That has cost some, and the session was not confirmed since.
    has_lost: bool,
    /// The session is given up then, unless a heartbeat is answered before.
    last_chance: Option<Instant>,
    /// Numbers the connections: what was asked on an earlier one says nothing about this one.
    connection: u64,
    beats: JoinSet<(u64, Beat)>,
    next_beat: Instant,
    /// When the last heartbeat was sent that is a write, unless it has failed.
    wrote: Option<Tick>,
    next_sweep: Instant,
    /// Up to which of those that are not watched the last sweep has looked.
    looked_at: usize,
    /// Kept by the task that looks.
    looking: Weak<()>,
}

/// The connection below a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Down,
    /// Connected again; not known yet whether it is still the session that has our nodes.
    Unproven,
    Up,
}

enum Beat {
    /// By a majority of the servers, if it is a write.
    Answered {
        beat: Heartbeat,
        is_write: bool,
    },
    /// The same, and it is the session that it was, asked after the connection came back.
    Proven {
        beat: Heartbeat,
        is_write: bool,
    },
    Failed,
    /// Connected, but not, or not provably, to the session that has our nodes.
    Changed,
}

impl<'a> Pulse<'a> {
    fn new(session: &'a Arc<Session>) -> Self {
        let now = Instant::now();
        Self {
            session,
            link: Link::Up,
            stood: session.asked,
            heard: Heard::anew(session.asked, session.timeout),
            loss: None,
            has_lost: false,
            last_chance: None,
            connection: 0,
            beats: JoinSet::new(),
            next_beat: now,
            wrote: None,
            next_sweep: now + Duration::from_secs(1),
            looked_at: 0,
            looking: Weak::new(),
        }
    }

    /// Resolves when the session is over.
    async fn run(mut self, states: &mut zk::StateWatcher) -> LostReason {
        let session = self.session;
        loop {
            let turn = Tick::now();
            let valid_until = session.validity.valid_until();
            tokio::select! {
                // The state first: an answer that came with a new connection says nothing before that is looked at.
                biased;
                state = states.changed() => {
                    match state {
                        zk::SessionState::SyncConnected => self.reconnected(),
                        zk::SessionState::Disconnected | zk::SessionState::ConnectedReadOnly => self.disconnected(),
                        _ => return LostReason::SessionExpired,
                    }
                    continue;
                }
                Some(beat) = self.beats.join_next(), if !self.beats.is_empty() => {
                    let (connection, beat) = beat.unwrap_or((self.connection, Beat::Failed));
                    let is_current = connection == self.connection;
                    match beat {
                        Beat::Proven { beat, is_write } if is_current => {
                            self.link = Link::Up;
                            self.confirmed(beat, is_write);
                        }
                        Beat::Answered { beat, is_write } if is_current && self.link == Link::Up => {
                            self.confirmed(beat, is_write);
                        }
                        Beat::Proven { .. } | Beat::Answered { .. } => {}
                        Beat::Failed => self.wrote = None,
                        Beat::Changed => {
                            tell(|| warn!(target: "zklock", "connected to another session than before"));
                            return LostReason::SessionExpired;
                        }
                    }
                }
                () = sleep(valid_until.remaining()), if self.loss != Some(valid_until) => {
                    // The timer may be a little early.
                    if Tick::now() >= valid_until {
                        self.loss = Some(valid_until);
                        self.has_lost |= session.lapse();
                        // After a pause of this process the answers come at once.
                        let chance = Instant::now() + session.timeout / 20;
                        self.last_chance = session.has_nodes().then_some(chance);
                    }
                }
                () = sleep_until(self.last_chance.unwrap_or(self.next_beat)), if self.last_chance.is_some() => {
                    return LostReason::Unconfirmed;
                }
                () = sleep_until(self.next_beat) => {
                    // The library gives up after seven fifths of the timeout; if it does not, it is broken.
                    if session.last_confirmed().elapsed() > 2 * session.timeout {
                        tell(|| warn!(target: "zklock", "no heartbeat answered for two session timeouts"));
                        return LostReason::SessionExpired;
                    }
                    self.beat();
                }
                () = sleep_until(self.next_sweep) => self.sweep(),
            }
            // The state was looked at since, and was no other.
            if self.link != Link::Down {
                self.stood = turn;
            }
        }
    }

    fn confirmed(&mut self, beat: Heartbeat, is_write: bool) {
        self.last_chance = None;
        self.heard.answered(beat);
        self.session.confirm(beat.sent, &self.heard, is_write);
        self.next_beat = self.next_beat.min(Instant::now() + Heard::pause(self.session.timeout));
        if self.has_lost && self.session.validity.verdict(Tick::now()).is_none() {
            self.has_lost = false;
            tell(|| info!(target: "zklock", "session confirmed again"));
        }
    }

    fn disconnected(&mut self) {
        tell(|| debug!(target: "zklock", "disconnected"));
        self.link = Link::Down;
        self.connection += 1;
        self.session.validity.connected(false);
    }

    /// Also when the loss of the connection was not seen: states are not queued.
    fn reconnected(&mut self) {
        tell(|| debug!(target: "zklock", "connected again"));
        self.link = Link::Unproven;
        self.connection += 1;
        // The leader is asked whenever a session comes back. Nothing rests on that before it is proven to be the same.
        self.heard = Heard::anew(self.stood, self.session.timeout);
        self.session.validity.connected(false);
        self.wrote = None;
        self.beat();
    }

    fn beat(&mut self) {
        self.next_beat = Instant::now() + Heard::interval(self.session.timeout);
        // Unanswered ones fail when the connection does; this many is a library that does not answer at all.
        if self.link == Link::Down || self.beats.len() > 16 {
            return;
        }
        let (session, connection, unproven) =
            (self.session.clone(), self.connection, self.link == Link::Unproven);
        let is_write = self.must_write();
        if is_write {
            self.wrote = Some(Tick::now());
        }
        self.beats.spawn(async move { (connection, beat(session, unproven, is_write).await) });
    }

    /// Whether it is time to ask a majority. A session without nodes has nothing to lose, so that it is asked for that one only when
    /// it comes back.
    fn must_write(&self) -> bool {
        let timeout = self.session.timeout;
        // Again if it was refused, or takes long.
        self.wrote.is_none_or(|sent| sent.elapsed() >= timeout / 6)
            && (self.link == Link::Unproven
                || (self.session.unwritten_for() >= timeout / 3 && self.session.has_nodes()))
    }

    fn sweep(&mut self) {
        self.next_sweep = Instant::now() + Duration::from_secs(1);
        let mut others = Vec::new();
        for (node, room) in self.session.unwatched() {
            let Some(room) = room else {
                others.push(node);
                continue;
            };
            let session = self.session.clone();
            // Ends with the node, or with the session.
            self.session.tasks.spawn(async move {
                let _room = room;
                if node_gone(&session, &node).await.is_ok() {
                    session.is_gone(&node);
                }
            });
        }
        if others.is_empty() || self.looking.strong_count() > 0 {
            return;
        }
        // In turn, as far as their order stays what it is.
        let (next, all) = (self.looked_at % others.len(), others.len());
        others.rotate_left(next);
        others.truncate(LOOKS);
        self.looked_at = (next + others.len()) % all;
        let (session, looking) = (self.session.clone(), Arc::new(()));
        self.looking = Arc::downgrade(&looking);
        self.session.tasks.spawn(async move {
            // One after the other, so that they need no memory to speak of.
            for node in others {
                if let Ok(false) = stands(&session, &node.path(), Some(node.czxid)).await {
                    session.is_gone(&node);
                }
            }
            drop(looking);
        });
    }
}

/// At most so many held locks that there is no room to watch are looked at in a second.
const LOOKS: usize = 200;

/// A `sync`, which the leader answers: a follower that is cut off from it answers reads for seconds after the leader has ended
/// the session. Or a write, which only a majority can answer.
async fn beat(session: Arc<Session>, unproven: bool, is_write: bool) -> Beat {
    let sent = Tick::now();
    let Ok(client) = session.client() else { return Beat::Failed };
    let answered =
        if is_write { session.is_majority(&client).await } else { client.sync("/").await.map(|()| false) };
    let beat = Heartbeat { sent, answered: Tick::now() };
    match answered {
        Ok(is_write) if !unproven => Beat::Answered { beat, is_write },
        Ok(is_write) => match witness::is_same(&session.identity, &client).await {
            Ok(true) => Beat::Proven { beat, is_write },
            Ok(false) => Beat::Changed,
            Err(_) => Beat::Failed,
        },
        Err(_) => Beat::Failed,
    }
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
