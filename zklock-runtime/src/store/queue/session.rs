//! The background task that talks to the server for the whole process, over one connection and one
//! transaction at a time.

use std::{sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use uuid::Uuid;

use super::{
    others::Others,
    server::{self, Answer, Exchange, Failure, Server, valid_for},
    table::{Errand, Question, Table},
};
use crate::{
    background::clock::Tick,
    error::{Cause, Error, LostReason},
    hold::Lease,
    kind::Kind,
    observe::tell,
    store::QueueEntry,
    token::Ensemble,
};

/// The maximum number of entries that one batch adds. The server keeps a lock on each of their
/// paths until the transaction ends.
const MOST_JOINS: usize = 200;

/// How often the driver checks waiting entries: the first value applies if the server sends
/// wakeups, and the second if it does not. The second also applies to readers and permits, because
/// the server may wake only some of those that are admitted together.
const LOOK: [Duration; 2] = [Duration::from_millis(250), Duration::from_millis(25)];

/// The shortest and longest interval between checks of an entry that waits for a transaction lock.
/// The end of a transaction sends no wakeup, so the driver polls quickly at first and then backs
/// off.
const BLOCKED: [Duration; 2] = [Duration::from_millis(2), Duration::from_millis(25)];

/// Work that is not urgent is sent this long after the previous reply. Otherwise every in-memory
/// handover on a busy path would cost the server a transaction.
const GATHER: Duration = Duration::from_millis(10);

/// The pause before a batch is retried after a transient error.
const RETRY: Duration = Duration::from_millis(20);

/// How long the driver waits for the server to remove the session at shutdown.
const CLOSING: Duration = Duration::from_secs(2);

/// A session on the server, and the connection that it currently uses.
pub(super) struct Session<S: Server> {
    link: S::Link,
    pub(super) id: Uuid,
    beat: i64,
    pub(super) validity: Arc<Lease>,
    pub(super) ensemble: Ensemble,
}

/// Returns the time limit for one request. The limit leaves enough time to try another connection
/// before the lease runs out.
fn patience(lease: Duration) -> Duration {
    (lease / 4).min(Duration::from_secs(5))
}

impl<S: Server> Session<S> {
    pub(super) async fn open(server: &S, identity: &str, lease: Duration) -> Result<Self, Error> {
        let (link, ensemble) = server.connect().await?;
        Self::open_on(link, ensemble, server, identity, lease).await
    }

    async fn open_on(
        mut link: S::Link,
        ensemble: Ensemble,
        server: &S,
        identity: &str,
        lease: Duration,
    ) -> Result<Self, Error> {
        let id = Uuid::new_v4();
        let sent = Tick::now();
        let session = server::Session { id, lease, identity: identity.to_owned() };
        server.open(&mut link, &session).await.map_err(|error| refusal::<S>(error, server))?;
        let validity = Lease::until(sent + valid_for(lease), "");
        Ok(Self { link, id, beat: 0, validity, ensemble })
    }
}

/// Converts an error of the server's client library to the error that callers see.
fn refusal<S: Server>(error: S::Error, server: &S) -> Error {
    if S::is_refusal(&error) {
        Error::Refused { path: None, reason: error.to_string() }
    } else if error.is_answer() {
        Error::Backend { path: None, source: Cause::new(error) }
    } else {
        Error::Unavailable {
            servers: server.address(),
            waited: Duration::ZERO,
            source: Some(Cause::new(error)),
        }
    }
}

/// Sends this process's batches and heartbeats, and replaces the connection or the session when one
/// is lost.
pub(super) struct Keeper<S: Server> {
    server: Arc<S>,
    table: Arc<Table>,
    lease: Duration,
    others: Others,
    last_census: Tick,
    last_look: Tick,
    last_answer: Tick,
    /// The time since which an entry at the front of its queue has been waiting for a transaction
    /// lock.
    blocked_since: Option<Tick>,
    /// Whether wakeups from the server are actually arriving. A pooler can drop them even if the
    /// server sends them.
    is_woken: bool,
    /// The maximum number of new entries in the next batch. After the server rejects a batch, the
    /// limit drops to zero so that heartbeats and removals get through. It then becomes one, to
    /// find the entry that caused the rejection, and doubles after each success.
    joins: usize,
    /// Whether the last batch failed with a transient error, such as a lock timeout.
    is_held_up: bool,
}

/// The reason why the driver stopped using a session or its connection.
enum End {
    Closed,
    /// The session no longer exists on the server, usually because another process expired it.
    Over,
    Broken(Error),
}

impl<S: Server> Keeper<S> {
    pub(super) fn new(server: Arc<S>, table: Arc<Table>, lease: Duration) -> Self {
        let now = Tick::now();
        Self {
            server,
            table,
            lease,
            others: Others::default(),
            last_census: now,
            last_look: now,
            last_answer: now,
            blocked_since: None,
            is_woken: false,
            joins: MOST_JOINS,
            is_held_up: false,
        }
    }

    /// Runs until the store is closed, and then removes the session from the server.
    pub(super) async fn run(mut self, mut session: Session<S>) {
        let (table, lease) = (self.table.clone(), self.lease);
        let keep = async {
            loop {
                let end = self.serve(&mut session).await;
                match end {
                    End::Closed => break,
                    End::Over => {
                        // End the holds now, because opening a new session may take a long time.
                        session.validity.end();
                        self.table.revoke(LostReason::SessionExpired);
                        self.table.unanswered();
                        tell(
                            || warn!(target: "zklock", "the session was ended by others, opening a new one"),
                        );
                    }
                    End::Broken(error) => {
                        tell(|| warn!(target: "zklock", %error, "the connection to the lock server is gone"));
                        self.table.unanswered();
                        self.table.cut_off(error);
                    }
                }
                if !self.resume(&mut session).await {
                    break;
                }
            }
            // Remove the session, so that other processes get its locks without waiting for the
            // session timeout.
            let close = async {
                if self.server.close(&mut session.link, session.id).await.is_err()
                    && let Ok((mut link, _)) = self.server.connect().await
                {
                    let _ = self.server.close(&mut link, session.id).await;
                }
            };
            let _ = timeout(CLOSING, close).await;
        };
        tokio::select! {
            () = keep => {}
            () = lapse(&table, lease) => {}
        }
        table.end();
    }

    /// Sends batches and applies their replies until the store is closed or the session or
    /// connection is lost.
    async fn serve(&mut self, session: &mut Session<S>) -> End {
        // Start each connection with a heartbeat. The higher counter makes the server ignore any
        // batch that is still in flight on the previous connection.
        let mut beats = true;
        loop {
            if std::mem::take(&mut self.is_held_up) {
                // The failed batch rolled back its heartbeat too. Send a bare heartbeat, which
                // nothing can block, so that the lease does not run out.
                if let Err(end) = self.exchange(session, Exchange::default(), true, false).await {
                    return end;
                }
            }
            let mut looks = false;
            let next_beat = self.last_census + self.lease / if self.table.is_in_use() { 12 } else { 4 };
            let next_look = self.next_look();
            let next_news = self.table.next_news(self.last_answer + GATHER);
            let has_work = beats || next_news <= Tick::now();
            tokio::select! {
                // Poll for wakeups first, so that a process that always has work to send still
                // receives them.
                biased;
                woken = self.server.woken(&mut session.link, self.table.is_waiting()) => {
                    match woken {
                        Ok(Some(granted)) => {
                            let answer = Answer { standings: vec![granted], ..Answer::default() };
                            self.table.answered(&Exchange::default(), answer);
                        }
                        Ok(None) => looks = true,
                        Err(error) => return End::Broken(refusal(error, &*self.server)),
                    }
                    self.is_woken = true;
                }
                () = std::future::ready(()), if has_work => {}
                () = self.table.news.notified() => {}
                () = sleep(next_beat.min(next_look).min(next_news).remaining().min(self.lease)) => {}
            }
            if self.table.is_closed() {
                return End::Closed;
            }
            let now = Tick::now();
            let was_told = looks;
            looks |= self.table.take_freed();
            looks |= now >= next_look;
            beats |= now >= next_beat;
            if !(has_work || looks || beats) && now < self.table.next_news(self.last_answer + GATHER) {
                continue;
            }
            let exchange = self.table.exchange(self.joins, looks, beats);
            self.joins = self.joins.max(1);
            beats = exchange.census.is_some();
            let Exchange { joins, leaves, looks: looked, .. } = &exchange;
            if beats || !(joins.is_empty() && leaves.is_empty() && looked.is_empty()) {
                if looks {
                    self.last_look = now;
                }
                if let Err(end) = self.exchange(session, exchange, beats, was_told).await {
                    return end;
                }
                beats = false;
            }
            if let Some(errand) = self.table.next_errand()
                && let Err(end) = self.run_errand(session, errand).await
            {
                return end;
            }
        }
    }

    fn next_look(&mut self) -> Tick {
        if !self.table.is_waiting() {
            return Tick::NEVER;
        }
        if !self.table.is_blocked() {
            self.blocked_since = None;
            return self.last_look + LOOK[usize::from(!self.is_woken || self.table.has_waiting_sharer())];
        }
        let [soon, later] = BLOCKED;
        let since = *self.blocked_since.get_or_insert_with(Tick::now);
        self.last_look + (since.elapsed() / 4).clamp(soon, later)
    }

    async fn exchange(
        &mut self,
        session: &mut Session<S>,
        mut exchange: Exchange,
        beats: bool,
        was_told: bool,
    ) -> Result<(), End> {
        // A batch that adds entries always carries a heartbeat, which proves that the session still
        // exists.
        if beats || !exchange.joins.is_empty() {
            session.beat += 1;
            exchange.beat = Some(session.beat);
        }
        let sent = Tick::now();
        let answer = self.server.exchange(&mut session.link, session.id, &exchange);
        let answer = match timeout(patience(self.lease), answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) if S::is_passing(&error) => {
                tell(|| info!(target: "zklock", %error, "asking the lock server again"));
                self.table.unanswered();
                self.is_held_up = true;
                sleep(RETRY).await;
                return Ok(());
            }
            Ok(Err(error)) if error.is_answer() && !exchange.joins.is_empty() => {
                if exchange.joins.len() == 1 {
                    self.table.refused(&exchange, &refusal(error, &*self.server));
                } else {
                    self.table.unanswered();
                }
                self.joins = 0;
                return Ok(());
            }
            Ok(Err(error)) => return Err(End::Broken(refusal(error, &*self.server))),
            Err(_) => {
                // The batch may have timed out because it was too large, so start again with small
                // batches.
                self.joins = 0;
                return Err(End::Broken(self.unavailable(sent)));
            }
        };
        if answer.is_over {
            return Err(End::Over);
        }
        let answered = Tick::now();
        self.last_answer = answered;
        if !exchange.joins.is_empty() {
            self.joins = (self.joins * 2).min(MOST_JOINS);
        }
        let mut dead = Vec::new();
        if exchange.beat.is_some() {
            session.validity.confirm(sent + valid_for(self.lease));
            session.validity.connected(true);
        }
        if exchange.census.is_some() {
            if sent.since(self.last_census) > self.lease / 2 {
                self.others.forget();
            }
            self.last_census = sent;
            dead = self.others.heard(answer.beats.clone(), session.id, sent, answered);
        }
        if self.table.answered(&exchange, answer) && !was_told {
            self.is_woken = false;
        }
        if !dead.is_empty() {
            tell(|| info!(target: "zklock", sessions = dead.len(), "removing the places of dead processes"));
            let bury = timeout(patience(self.lease), self.server.bury(&mut session.link, &dead)).await;
            match bury {
                Ok(Ok(())) => self.last_look = Tick::from_nanos(0),
                Ok(Err(error)) if S::is_passing(&error) => {}
                Ok(Err(error)) => return Err(End::Broken(refusal(error, &*self.server))),
                Err(_) => return Err(End::Broken(self.unavailable(sent))),
            }
        }
        Ok(())
    }

    async fn run_errand(&mut self, session: &mut Session<S>, errand: Errand) -> Result<(), End> {
        let asked = Tick::now();
        if errand.answer.is_closed() {
            return Ok(());
        }
        let answer = async {
            match &errand.question {
                Question::Line(path) => self.server.inspect(&mut session.link, path).await.map(mark_holders),
                Question::Amend(amendment) => {
                    self.last_look = Tick::from_nanos(0);
                    self.server.amend(&mut session.link, session.id, amendment).await.map(|()| Vec::new())
                }
            }
        };
        let error = match timeout(patience(self.lease), answer).await {
            Ok(Ok(line)) => {
                let _ = errand.answer.send(Ok(line));
                return Ok(());
            }
            Ok(Err(error)) if error.is_answer() => {
                let _ = errand.answer.send(Err(refusal(error, &*self.server)));
                return Ok(());
            }
            Ok(Err(error)) => refusal(error, &*self.server),
            Err(_) => self.unavailable(asked),
        };
        let _ = errand.answer.send(Err(error.clone()));
        Err(End::Broken(error))
    }

    /// Reconnects with backoff, and opens a new session if the old one has expired. Returns false
    /// if the store is closed in the meantime.
    async fn resume(&mut self, session: &mut Session<S>) -> bool {
        let mut pause = Duration::from_millis(20);
        loop {
            if self.table.is_closed() {
                return false;
            }
            let asked = Tick::now();
            let resumed = timeout(patience(self.lease), self.connect(session)).await;
            let error = match resumed {
                Ok(Ok(())) => return true,
                Ok(Err(error)) => error,
                Err(_) => self.unavailable(asked),
            };
            self.table.cut_off(error);
            tokio::select! {
                () = sleep(pause) => {}
                () = async { while !self.table.is_closed() { self.table.news.notified().await } } => {}
            }
            pause = (pause * 2).min(Duration::from_secs(1));
        }
    }

    async fn connect(&mut self, session: &mut Session<S>) -> Result<(), Error> {
        let (mut link, ensemble) = self.server.connect().await?;
        // Send a bare heartbeat on the new connection to find out whether the session still exists.
        let beat = Exchange { beat: Some(session.beat + 1), ..Exchange::default() };
        session.beat += 1;
        let answer = self.server.exchange(&mut link, session.id, &beat).await;
        let answer = answer.map_err(|error| refusal(error, &*self.server))?;
        let has_ended = session.validity.verdict(Tick::now()) == Some(LostReason::SessionExpired);
        if !answer.is_over && !has_ended && ensemble == session.ensemble {
            session.link = link;
            return Ok(());
        }
        let identity = &self.table.identity;
        *session = Session::open_on(link, ensemble, &*self.server, identity, self.lease).await?;
        self.others.forget();
        self.last_census = Tick::now();
        self.table.start_anew(session.id, session.validity.clone(), ensemble);
        Ok(())
    }

    fn unavailable(&self, asked: Tick) -> Error {
        Error::Unavailable { servers: self.server.address(), waited: asked.elapsed(), source: None }
    }
}

fn mark_holders(line: Vec<(Kind, QueueEntry)>) -> Vec<QueueEntry> {
    let Some(&(first, _)) = line.first() else { return Vec::new() };
    let mut all_share = true;
    let mark = |(ahead, (kind, entry)): (usize, (Kind, QueueEntry))| {
        all_share &= kind.shares_with(first);
        QueueEntry { is_holder: kind.may_hold(ahead, all_share), ..entry }
    };
    line.into_iter().enumerate().map(mark).collect()
}

/// Ends all holds when the lease runs out. It runs beside the driver, so a stalled connection
/// cannot delay it.
async fn lapse(table: &Table, lease: Duration) {
    let mut has_lapsed = false;
    loop {
        let validity = table.validity();
        if validity.verdict(Tick::now()).is_none() {
            has_lapsed = false;
            // Wake up at least once a second, because timers do not advance while the machine is
            // suspended.
            sleep(validity.valid_until().remaining().min(Duration::from_secs(1))).await;
            continue;
        }
        if !has_lapsed {
            table.revoke(LostReason::Unconfirmed);
        }
        has_lapsed = true;
        if validity.valid_until().elapsed() >= lease.saturating_sub(valid_for(lease)) {
            table.end_releases();
        }
        sleep(Duration::from_millis(50)).await;
    }
}
