//! An in-memory [`Server`] behind an unreliable network.

use std::{fmt, time::Duration};

use tokio::{sync::oneshot, time::sleep};
use uuid::Uuid;

use super::{Injected, SESSION_TIMEOUT, Simulation, World};
use crate::{
    background::clock::Tick,
    error::Error,
    kind::Kind,
    path::LockPath,
    store::queue::{
        jobs::{Exchange, JobServer, Stored},
        server::{
            Amendment, AwaitedTurn, Batch, Connecting, ENDED, EntryAhead, Failure, GrantState, Heartbeat,
            Inspected, LockConnection, PositionQuery, Reconcile, Reply, Server, SessionRow, Status, Survey,
            Surveyed, Token, Wakeup,
        },
        session::convert_error,
    },
    token::Ensemble,
};

/// A deliberate violation of the [`Server`] contract, which the checks must notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Defect {
    /// The server reports each session timeout as half of its real length, so other processes
    /// expire a holder that still believes that it has its lock.
    ExpiresEarly,
    /// The server executes a batch that a later one has overtaken.
    AppliesLateBatches,
    /// The server ignores the waiters ahead of an entry, so a free path goes to the entry that asks
    /// first.
    GrantsOutOfOrder,
}

/// Everything that a backup of the server contains.
#[derive(Clone, Debug, Default)]
pub(super) struct Rows {
    sessions: Vec<(Uuid, i64)>,
    /// The entries of all paths, in the order of their tickets.
    pub(super) entries: Vec<Entry>,
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    path: LockPath,
    pub(super) ticket: i64,
    session: Uuid,
    id: i64,
    kind: Kind,
    is_granted: bool,
    pub(super) function: String,
}

impl Rows {
    /// Returns whether there are no entries, and only the sessions of the live processes.
    pub(super) fn is_clean(&self, processes: usize) -> bool {
        self.entries.is_empty() && self.sessions.len() == processes
    }

    /// Does what an operator does to break a lock.
    pub(super) fn delete_first_entry(&mut self) {
        self.entries.drain(..self.entries.len().min(1));
    }
}

impl World {
    /// Adds an entry to the queue of `path` for each of `count` other processes, which never expire.
    pub(super) fn add_other_processes(&mut self, path: &LockPath, count: usize) {
        for _ in 0..count {
            self.last_number += 1;
            self.rows.entries.push(Entry {
                path: path.clone(),
                ticket: self.last_number,
                session: Uuid::new_v4(),
                id: 1,
                kind: Kind::Fair,
                is_granted: false,
                function: "another process".to_owned(),
            });
        }
    }

    fn execute(&mut self, session: Uuid, batch: &Batch) -> Reply {
        if let Some(heartbeat) = batch.heartbeat {
            let accepts = |stored: i64| {
                (stored < heartbeat || self.defect == Some(Defect::AppliesLateBatches) && stored != ENDED)
                    && stored >= batch.acknowledged
            };
            match self.rows.sessions.iter_mut().find(|(id, stored)| *id == session && accepts(*stored)) {
                Some(_) if batch.skips_write => {}
                Some((_, stored)) => *stored = heartbeat.max(*stored),
                None => return Reply { is_expired: true, ..Reply::default() },
            }
        }
        self.rows.entries.retain(|entry| entry.session != session || !batch.leaves.contains(&entry.id));
        let mut reply = Reply::default();
        for join in &batch.joins {
            self.last_number += 1;
            let path = join.path.clone();
            let ticket = self.last_number;
            self.rows.entries.push(Entry {
                path,
                ticket,
                session,
                id: join.entry,
                kind: join.kind,
                is_granted: false,
                function: join.function.to_string(),
            });
            let status = self.status(session, join.entry).unwrap();
            if join.is_try && !matches!(status.turn, GrantState::Granted(_)) {
                self.rows.entries.pop();
            }
            reply.statuses.push(status);
        }
        if self.lists_positions {
            reply.ahead = batch.positions.iter().map(|query| (query.entry, self.ahead(query))).collect();
        }
        reply.statuses.extend(batch.checks.iter().filter_map(|check| self.status(session, check.entry)));
        if let Some(Reconcile { from, until, .. }) = batch.reconcile {
            let own = self.rows.entries.iter().filter(|entry| entry.session == session);
            reply.entries = own.map(|entry| entry.id).filter(|id| (from..=until).contains(id)).collect();
        }
        reply.heartbeats =
            self.heartbeats().filter(|other| other.session != session).take(batch.watch).collect();
        reply
    }

    fn ahead(&self, query: &PositionQuery) -> Vec<EntryAhead> {
        let queue = self.rows.entries.iter().filter(|entry| entry.path == query.path);
        let ahead = queue.take_while(|entry| entry.ticket < query.ticket);
        ahead.map(|&Entry { ticket, session, kind, .. }| EntryAhead { ticket, session, kind }).collect()
    }

    fn status(&mut self, session: Uuid, id: i64) -> Option<Status> {
        let index = self.rows.entries.iter().position(|entry| (entry.session, entry.id) == (session, id))?;
        let own = &self.rows.entries[index];
        let sees_waiters = self.defect != Some(Defect::GrantsOutOfOrder);
        let entries = self.rows.entries.iter().filter(|entry| sees_waiters || entry.is_granted);
        let ahead: Vec<_> =
            entries.filter(|entry| entry.path == own.path && entry.ticket < own.ticket).collect();
        let turn =
            if own.kind.may_hold(ahead.len(), ahead.iter().all(|entry| entry.kind.shares_with(own.kind))) {
                self.last_number += 1;
                GrantState::Granted(Token { run: 1, number: self.last_number.unsigned_abs() })
            } else {
                GrantState::Behind { ahead: ahead.last()?.ticket, holder: "a process".to_owned() }
            };
        let own = &mut self.rows.entries[index];
        own.is_granted |= matches!(turn, GrantState::Granted(_));
        Some(Status { entry: id, ticket: own.ticket, turn })
    }

    fn heartbeats(&self) -> impl Iterator<Item = Heartbeat> {
        let lease =
            if self.defect == Some(Defect::ExpiresEarly) { SESSION_TIMEOUT / 2 } else { SESSION_TIMEOUT };
        self.rows.sessions.iter().map(move |&(session, number)| Heartbeat { session, number, lease })
    }

    /// Removes at most two entries, so that ending a session often takes several requests.
    fn end_session(&mut self, session: Uuid, heartbeat: Option<i64>) -> bool {
        let is_unchanged = |stored| heartbeat.is_none_or(|seen| seen == stored || stored == ENDED);
        let Some(row) =
            self.rows.sessions.iter_mut().find(|(id, stored)| *id == session && is_unchanged(*stored))
        else {
            return true;
        };
        row.1 = ENDED;
        self.checks.on_session_ended();
        let mut found = 0;
        self.rows.entries.retain(|entry| {
            found += usize::from(entry.session == session);
            entry.session != session || found > 2
        });
        self.rows.sessions.retain(|(id, _)| *id != session || found > 2);
        found <= 2
    }
}

/// One process's network path to the simulated server.
#[derive(Clone, Debug)]
pub(super) struct Link {
    pub(super) simulation: Simulation,
    pub(super) process: usize,
}

pub(super) struct Connection {
    link: Link,
    /// The server's restart count at the time when the connection was opened, so that a restart breaks it.
    restarts: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Fault {
    /// The connection breaks before the request arrives.
    RequestLost,
    /// The connection breaks after the server has executed the request.
    ReplyLost,
    /// The connection breaks, and the request arrives after requests on later connections.
    Overtaken,
    /// The request is so slow that the driver may give up on it.
    Slow,
    /// The server rolls the request back, as after a deadlock.
    Transient,
}

impl Fault {
    pub(super) const ALL: [Self; 5] =
        [Self::RequestLost, Self::ReplyLost, Self::Overtaken, Self::Slow, Self::Transient];
}

impl Link {
    pub(super) fn connection(&self) -> Connection {
        Connection { link: self.clone(), restarts: self.simulation.world().restarts }
    }

    /// Sends a request, and returns its reply.
    ///
    /// Timers and tasks make up most of the cost of a seed. A request without a fault therefore has
    /// no task, and at most one delay, which comes either before or after its execution.
    async fn request<T: Send + 'static>(
        &self,
        connection: u32,
        execute: impl FnOnce(&mut World) -> T + Send + 'static,
    ) -> Result<T, Fault> {
        let (fault, blocked, (there, back)) = {
            let mut world = self.simulation.world();
            let is_faulty = !world.checks.is_calm && world.below(100) < world.fault_rate;
            let fault = is_faulty.then(|| world.pick(&Fault::ALL));
            let blocked = world.cut_off[self.process].map_or(Duration::ZERO, Tick::remaining);
            (fault, blocked, world.pick(&[(0, 0), (0, 0), (0, 0), (0, 0), (1, 0), (3, 0), (0, 1), (0, 3)]))
        };
        if fault.is_some() || !blocked.is_zero() {
            return self.disturbed_request(connection, fault, blocked, execute).await;
        }
        if there > 0 {
            sleep(Duration::from_millis(there)).await;
        }
        let reply = {
            let mut world = self.simulation.world();
            if world.restarts == connection { Some(execute(&mut world)) } else { None }
        };
        if back > 0 {
            sleep(Duration::from_millis(back)).await;
        }
        reply.ok_or(Fault::RequestLost)
    }

    /// Sends a request that meets a fault, or whose process is cut off for the time `blocked`. The
    /// request travels in its own task, so it arrives even if the driver stops waiting.
    async fn disturbed_request<T: Send + 'static>(
        &self,
        connection: u32,
        fault: Option<Fault>,
        blocked: Duration,
        execute: impl FnOnce(&mut World) -> T + Send + 'static,
    ) -> Result<T, Fault> {
        let (there, back) = {
            let mut world = self.simulation.world();
            world.injected.insert(fault.map_or(Injected::CutOff, Injected::Request));
            let latency =
                world.millis(if matches!(fault, Some(Fault::Overtaken | Fault::Slow)) { 150 } else { 3 });
            (latency + blocked, world.millis(if fault == Some(Fault::Slow) { 50 } else { 3 }))
        };
        let simulation = self.simulation.clone();
        let (sender, receiver) = oneshot::channel();
        tokio::spawn(async move {
            sleep(there).await;
            let mut world = simulation.world();
            if world.restarts == connection && !matches!(fault, Some(Fault::RequestLost | Fault::Transient)) {
                let _ = sender.send(execute(&mut world));
            }
        });
        let reply = if fault == Some(Fault::Overtaken) { None } else { receiver.await.ok() };
        sleep(back).await;
        match fault {
            None | Some(Fault::Slow) => reply.ok_or(Fault::RequestLost),
            Some(fault) => Err(fault),
        }
    }
}

impl JobServer for Link {
    async fn exchange(_: &mut Connection, _: &Exchange) -> Result<Stored, Fault> {
        unreachable!("the simulation calls no jobs")
    }
}

impl Server for Link {
    type Connection = Connection;
    type Error = Fault;

    const CAN_SKIP_WRITE: bool = true;

    fn address(&self) -> String {
        "the simulation".to_owned()
    }

    async fn connect(&self, _: Connecting) -> Result<(Connection, Ensemble), Error> {
        let connection = self.connection();
        self.request(connection.restarts, |_| ()).await.map_err(|fault| convert_error(fault, self))?;
        Ok((connection, self.simulation.world().ensemble.unwrap_or(Ensemble::MEMORY)))
    }

    async fn wakeup(&self, _: &mut Connection, awaited: Option<AwaitedTurn>) -> Result<Wakeup, Fault> {
        self.simulation.world().awaited = awaited;
        std::future::pending().await
    }

    fn is_transient(fault: &Fault) -> bool {
        *fault == Fault::Transient
    }

    fn is_refusal(_: &Fault) -> bool {
        false
    }
}

impl LockConnection for Connection {
    type Error = Fault;

    async fn survey(&mut self) -> Result<Survey, Fault> {
        self.link
            .request(self.restarts, |world| {
                let sessions = world.heartbeats().map(|heartbeat| Surveyed {
                    has_entries: world.rows.entries.iter().any(|entry| entry.session == heartbeat.session),
                    last_heard: heartbeat.number,
                    heartbeat,
                });
                Survey { now: (Tick::now().as_nanos() / 1000).cast_signed(), sessions: sessions.collect() }
            })
            .await
    }

    async fn open_session(&mut self, session: &SessionRow) -> Result<(), Fault> {
        let id = session.id;
        self.link.request(self.restarts, move |world| world.rows.sessions.push((id, 0))).await
    }

    async fn send_batch(&mut self, session: Uuid, batch: &Batch) -> Result<Reply, Fault> {
        let batch = batch.clone();
        self.link.request(self.restarts, move |world| world.execute(session, &batch)).await
    }

    async fn end_session(&mut self, session: Uuid, heartbeat: Option<i64>) -> Result<bool, Fault> {
        self.link.request(self.restarts, move |world| world.end_session(session, heartbeat)).await
    }

    async fn amend(&mut self, _: Uuid, _: &Amendment) -> Result<(), Fault> {
        unreachable!("no simulated call amends a queue")
    }

    #[cfg(feature = "sqlx")]
    async fn paths(&mut self) -> Option<Vec<String>> {
        None
    }

    async fn inspect(&mut self, _: &LockPath) -> Result<Vec<Inspected>, Fault> {
        unreachable!("no simulated call inspects a queue")
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl std::error::Error for Fault {}

impl Failure for Fault {
    fn is_server_reply(&self) -> bool {
        *self == Self::Transient
    }
}
