//! Speaks with the server for the whole process, over one connection, one transaction at a time.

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

/// The paths of those who join in one transaction are locked until it ends.
const MOST_JOINS: usize = 200;

/// How often those who wait are looked at: where the server wakes us, and where it does not. Of several who get in
/// together it may wake only some.
const LOOK: [Duration; 2] = [Duration::from_millis(250), Duration::from_millis(25)];

/// The same where the first waits for a transaction, which tells nobody when it ends: soon at first, then less often.
const BLOCKED: [Duration; 2] = [Duration::from_millis(2), Duration::from_millis(25)];

/// News that may wait are sent this long after the last exchange. Else each turn on a busy path would cost the server a transaction.
const GATHER: Duration = Duration::from_millis(10);

/// After this time the server is asked again for what it could not do at the moment.
const RETRY: Duration = Duration::from_millis(20);

/// How long a session that is closed is waited for.
const CLOSING: Duration = Duration::from_secs(2);

/// A session on the server, and the connection to it.
pub(super) struct Session<S: Server> {
    link: S::Link,
    pub(super) id: Uuid,
    beat: i64,
    pub(super) validity: Arc<Lease>,
    pub(super) ensemble: Ensemble,
}

/// How long one answer may take. It must be possible to try another connection before the session is in doubt.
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

/// What an error of the server means to those who asked.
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

/// Keeps the session of a process.
pub(super) struct Keeper<S: Server> {
    server: Arc<S>,
    table: Arc<Table>,
    lease: Duration,
    others: Others,
    last_census: Tick,
    last_look: Tick,
    last_answer: Tick,
    /// Since when the first in some line waits for a transaction.
    blocked_since: Option<Tick>,
    /// The server tells us when it is our turn. It may say that it will, and a pooler in between keep it from us.
    is_woken: bool,
    /// So many new places are asked for at once. After a refusal none, so that beats and leaves get through; then one, to find out
    /// whose it is, and twice as many after each answer.
    joins: usize,
    /// The last exchange had to wait too long for others.
    is_held_up: bool,
}

/// Why a session or its connection is not used any longer.
enum End {
    Closed,
    /// Others have removed the session.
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

    /// Ends when the table is closed.
    pub(super) async fn run(mut self, mut session: Session<S>) {
        let (table, lease) = (self.table.clone(), self.lease);
        let keep = async {
            loop {
                let end = self.serve(&mut session).await;
                match end {
                    End::Closed => break,
                    End::Over => {
                        // At once: a new session may be long in coming.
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
            // Others take over at once.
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

    /// Asks and answers until something is wrong.
    async fn serve(&mut self, session: &mut Session<S>) -> End {
        // The first thing to be sent on a connection is a beat: what was on its way on the last one has no effect after that.
        let mut beats = true;
        loop {
            if std::mem::take(&mut self.is_held_up) {
                // Its beat was taken back too. One without any wishes waits for nobody, so the holds do not end with them.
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
                // A process that always has something to ask hears of its turn too.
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
        // Whoever joins needs a session that is known to live.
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
                // It may have been too much at once.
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

    /// Connects again, and opens a new session where the last one is over. False if the table is closed meanwhile.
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
        // Whether it still stands: an exchange that asks for nothing, on a connection of its own.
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

/// Ends the holds when the session is in doubt, whatever the connection does meanwhile.
async fn lapse(table: &Table, lease: Duration) {
    let mut has_lapsed = false;
    loop {
        let validity = table.validity();
        if validity.verdict(Tick::now()).is_none() {
            has_lapsed = false;
            // Timers stop while the machine is suspended.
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
