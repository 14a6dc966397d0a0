//! The background task that talks to the server for the whole process, over one connection and one
//! transaction at a time.

use std::{sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::{
    expiry::{Liveness, watch_lease},
    server::{Batch, Failure, Reply, Server, valid_for},
    session::{Session, convert_error, request_timeout},
    shared::{AdminCommand, AdminRequest, Shared},
};
use crate::{
    background::clock::Tick,
    error::{Error, LostReason},
    kind::Kind,
    observe::tell,
    store::QueueEntry,
};

/// The maximum number of entries that one batch adds. The server keeps a lock on each of their
/// paths until the transaction ends.
const MAX_JOINS: usize = 200;

/// How often the driver checks waiting entries: the first value applies if the server sends
/// wakeups, and the second if it does not. The second also applies to readers and permits, because
/// the server may wake only some of those that are admitted together.
const CHECK_INTERVAL: [Duration; 2] = [Duration::from_millis(250), Duration::from_millis(25)];

/// The shortest and longest interval between checks of an entry that waits for a transaction lock.
/// The end of a transaction sends no wakeup, so the driver polls quickly at first and then backs
/// off.
const BLOCKED_INTERVAL: [Duration; 2] = [Duration::from_millis(2), Duration::from_millis(25)];

/// Work that is not urgent is sent this long after the previous reply. Otherwise every in-memory
/// handover on a busy path would cost the server a transaction.
const GATHER_DELAY: Duration = Duration::from_millis(10);

/// The pause before a batch is retried after a transient error.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// How long the driver waits for the server to remove the session at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends this process's batches and heartbeats, and replaces the connection or the session when one
/// is lost.
pub(super) struct Driver<S: Server> {
    server: Arc<S>,
    shared: Arc<Shared>,
    session_timeout: Duration,
    liveness: Liveness,
    last_reconciliation: Tick,
    last_check: Tick,
    last_reply: Tick,
    /// The time since which an entry at the front of its queue has been waiting for a transaction
    /// lock.
    blocked_since: Option<Tick>,
    /// Whether wakeups from the server are actually arriving. A pooler can drop them even if the
    /// server sends them.
    gets_wakeups: bool,
    /// The maximum number of new entries in the next batch. After the server rejects a batch, the
    /// limit drops to zero so that heartbeats and removals get through. It then becomes one, to
    /// find the entry that caused the rejection, and doubles after each success.
    joins: usize,
    /// Whether the last batch failed with a transient error, such as a lock timeout.
    had_transient_error: bool,
}

/// The reason why the driver stopped using a session or its connection.
enum End {
    Closed,
    /// The session no longer exists on the server, usually because another process expired it.
    Expired,
    Broken(Error),
}

impl<S: Server> Driver<S> {
    pub(super) fn new(server: Arc<S>, shared: Arc<Shared>, session_timeout: Duration) -> Self {
        let now = Tick::now();
        Self {
            server,
            shared,
            session_timeout,
            liveness: Liveness::default(),
            last_reconciliation: now,
            last_check: now,
            last_reply: now,
            blocked_since: None,
            gets_wakeups: false,
            joins: MAX_JOINS,
            had_transient_error: false,
        }
    }

    /// Runs until the store is closed, and then removes the session from the server.
    pub(super) async fn run(mut self, mut session: Session<S>) {
        let (shared, session_timeout) = (self.shared.clone(), self.session_timeout);
        let drive = async {
            loop {
                let end = self.serve(&mut session).await;
                match end {
                    End::Closed => break,
                    End::Expired => {
                        // End the holds now, because opening a new session may take a long time.
                        session.lease.end();
                        self.shared.revoke(LostReason::SessionExpired);
                        self.shared.on_no_reply();
                        tell(
                            || warn!(target: "zklock", "the session has expired in the lock store; opening a new one"),
                        );
                    }
                    End::Broken(error) => {
                        tell(
                            || warn!(target: "zklock", %error, "lost the connection to the lock store; reconnecting"),
                        );
                        self.shared.on_no_reply();
                        self.shared.on_disconnect(error);
                    }
                }
                if !self.resume(&mut session).await {
                    break;
                }
            }
            // Remove the session, so that other processes get its locks without waiting for the
            // session timeout.
            let close = async {
                if self.server.close(&mut session.connection, session.id).await.is_err()
                    && let Ok((mut connection, _)) = self.server.connect().await
                {
                    let _ = self.server.close(&mut connection, session.id).await;
                }
            };
            let _ = timeout(CLOSE_TIMEOUT, close).await;
        };
        tokio::select! {
            () = drive => {}
            () = watch_lease(&shared, session_timeout) => {}
        }
        shared.end();
    }

    /// Sends batches and applies their replies until the store is closed or the session or
    /// connection is lost.
    async fn serve(&mut self, session: &mut Session<S>) -> End {
        // Start each connection with a heartbeat. The higher counter makes the server ignore any
        // batch that is still in flight on the previous connection.
        let mut heartbeat_due = true;
        loop {
            if std::mem::take(&mut self.had_transient_error) {
                // The failed batch rolled back its heartbeat too. Send a bare heartbeat, which
                // nothing can block, so that the lease does not run out.
                if let Err(end) = self.send_batch(session, Batch::default(), true, false).await {
                    return end;
                }
            }
            let mut checks = false;
            let next_heartbeat = self.last_reconciliation
                + self.session_timeout / if self.shared.is_in_use() { 12 } else { 4 };
            let next_check = self.next_check();
            let next_batch_due = self.shared.next_batch_due(self.last_reply + GATHER_DELAY);
            let has_work = heartbeat_due || next_batch_due <= Tick::now();
            tokio::select! {
                // Poll for wakeups first, so that a process that always has work to send still
                // receives them.
                biased;
                wakeup = self.server.wakeup(&mut session.connection, self.shared.is_waiting()) => {
                    match wakeup {
                        Ok(Some(granted)) => {
                            let reply = Reply { statuses: vec![granted], ..Reply::default() };
                            self.shared.on_reply(&Batch::default(), reply);
                        }
                        Ok(None) => checks = true,
                        Err(error) => return End::Broken(convert_error(error, &*self.server)),
                    }
                    self.gets_wakeups = true;
                }
                () = std::future::ready(()), if has_work => {}
                () = self.shared.work.notified() => {}
                () = sleep(next_heartbeat.min(next_check).min(next_batch_due).remaining().min(self.session_timeout)) => {}
            }
            if self.shared.is_closed() {
                return End::Closed;
            }
            let now = Tick::now();
            let was_woken = checks;
            checks |= self.shared.take_freed();
            checks |= now >= next_check;
            heartbeat_due |= now >= next_heartbeat;
            if !(has_work || checks || heartbeat_due)
                && now < self.shared.next_batch_due(self.last_reply + GATHER_DELAY)
            {
                continue;
            }
            let batch = self.shared.next_batch(self.joins, checks, heartbeat_due);
            self.joins = self.joins.max(1);
            heartbeat_due = batch.reconcile.is_some();
            let Batch { joins, leaves, checks: checked, .. } = &batch;
            if heartbeat_due || !(joins.is_empty() && leaves.is_empty() && checked.is_empty()) {
                if checks {
                    self.last_check = now;
                }
                if let Err(end) = self.send_batch(session, batch, heartbeat_due, was_woken).await {
                    return end;
                }
                heartbeat_due = false;
            }
            if let Some(admin_request) = self.shared.next_admin_request()
                && let Err(end) = self.run_admin_request(session, admin_request).await
            {
                return end;
            }
        }
    }

    fn next_check(&mut self) -> Tick {
        if !self.shared.is_waiting() {
            return Tick::NEVER;
        }
        if !self.shared.is_blocked() {
            self.blocked_since = None;
            return self.last_check
                + CHECK_INTERVAL[usize::from(!self.gets_wakeups || self.shared.has_waiting_sharer())];
        }
        let [soon, later] = BLOCKED_INTERVAL;
        let since = *self.blocked_since.get_or_insert_with(Tick::now);
        self.last_check + (since.elapsed() / 4).clamp(soon, later)
    }

    async fn send_batch(
        &mut self,
        session: &mut Session<S>,
        mut batch: Batch,
        heartbeat_due: bool,
        was_woken: bool,
    ) -> Result<(), End> {
        // A batch that adds entries always carries a heartbeat, which proves that the session still
        // exists.
        if heartbeat_due || !batch.joins.is_empty() {
            session.heartbeat += 1;
            batch.heartbeat = Some(session.heartbeat);
        }
        let sent = Tick::now();
        let reply = self.server.send_batch(&mut session.connection, session.id, &batch);
        let reply = match timeout(request_timeout(self.session_timeout), reply).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(error)) if S::is_transient(&error) => {
                tell(
                    || info!(target: "zklock", %error, "retrying a request to the lock store after a transient error"),
                );
                self.shared.on_no_reply();
                self.had_transient_error = true;
                sleep(RETRY_DELAY).await;
                return Ok(());
            }
            Ok(Err(error)) if error.is_server_reply() && !batch.joins.is_empty() => {
                if batch.joins.len() == 1 {
                    self.shared.refused(&batch, &convert_error(error, &*self.server));
                } else {
                    self.shared.on_no_reply();
                }
                self.joins = 0;
                return Ok(());
            }
            Ok(Err(error)) => return Err(End::Broken(convert_error(error, &*self.server))),
            Err(_) => {
                // The batch may have timed out because it was too large, so start again with small
                // batches.
                self.joins = 0;
                return Err(End::Broken(self.unavailable(sent)));
            }
        };
        if reply.is_expired {
            return Err(End::Expired);
        }
        let replied = Tick::now();
        self.last_reply = replied;
        if !batch.joins.is_empty() {
            self.joins = (self.joins * 2).min(MAX_JOINS);
        }
        let mut dead = Vec::new();
        if batch.heartbeat.is_some() {
            session.lease.confirm(sent + valid_for(self.session_timeout));
            session.lease.connected(true);
        }
        if batch.reconcile.is_some() {
            if sent.since(self.last_reconciliation) > self.session_timeout / 2 {
                self.liveness.forget();
            }
            self.last_reconciliation = sent;
            dead = self.liveness.observe(reply.heartbeats.clone(), session.id, sent, replied);
        }
        if self.shared.on_reply(&batch, reply) && !was_woken {
            self.gets_wakeups = false;
        }
        if !dead.is_empty() {
            tell(
                || info!(target: "zklock", sessions = dead.len(), "expiring the sessions of dead processes and releasing their locks"),
            );
            let expire_sessions = timeout(
                request_timeout(self.session_timeout),
                self.server.expire_sessions(&mut session.connection, &dead),
            )
            .await;
            match expire_sessions {
                Ok(Ok(())) => self.last_check = Tick::from_nanos(0),
                Ok(Err(error)) if S::is_transient(&error) => {}
                Ok(Err(error)) => return Err(End::Broken(convert_error(error, &*self.server))),
                Err(_) => return Err(End::Broken(self.unavailable(sent))),
            }
        }
        Ok(())
    }

    async fn run_admin_request(
        &mut self,
        session: &mut Session<S>,
        admin_request: AdminRequest,
    ) -> Result<(), End> {
        let asked = Tick::now();
        if admin_request.reply.is_closed() {
            return Ok(());
        }
        let reply = async {
            match &admin_request.command {
                AdminCommand::Inspect(path) => {
                    self.server.inspect(&mut session.connection, path).await.map(mark_holders)
                }
                AdminCommand::Amend(amendment) => {
                    self.last_check = Tick::from_nanos(0);
                    self.server
                        .amend(&mut session.connection, session.id, amendment)
                        .await
                        .map(|()| Vec::new())
                }
            }
        };
        let error = match timeout(request_timeout(self.session_timeout), reply).await {
            Ok(Ok(queue)) => {
                let _ = admin_request.reply.send(Ok(queue));
                return Ok(());
            }
            Ok(Err(error)) if error.is_server_reply() => {
                let _ = admin_request.reply.send(Err(convert_error(error, &*self.server)));
                return Ok(());
            }
            Ok(Err(error)) => convert_error(error, &*self.server),
            Err(_) => self.unavailable(asked),
        };
        let _ = admin_request.reply.send(Err(error.clone()));
        Err(End::Broken(error))
    }

    /// Reconnects with backoff, and opens a new session if the old one has expired. Returns false
    /// if the store is closed in the meantime.
    async fn resume(&mut self, session: &mut Session<S>) -> bool {
        let mut pause = Duration::from_millis(20);
        loop {
            if self.shared.is_closed() {
                return false;
            }
            let asked = Tick::now();
            let resumed = timeout(request_timeout(self.session_timeout), self.connect(session)).await;
            let error = match resumed {
                Ok(Ok(())) => return true,
                Ok(Err(error)) => error,
                Err(_) => self.unavailable(asked),
            };
            self.shared.on_disconnect(error);
            tokio::select! {
                () = sleep(pause) => {}
                () = async { while !self.shared.is_closed() { self.shared.work.notified().await } } => {}
            }
            pause = (pause * 2).min(Duration::from_secs(1));
        }
    }

    async fn connect(&mut self, session: &mut Session<S>) -> Result<(), Error> {
        let (mut connection, ensemble) = self.server.connect().await?;
        // Send a bare heartbeat on the new connection to find out whether the session still exists.
        let heartbeat = Batch { heartbeat: Some(session.heartbeat + 1), ..Batch::default() };
        session.heartbeat += 1;
        let reply = self.server.send_batch(&mut connection, session.id, &heartbeat).await;
        let reply = reply.map_err(|error| convert_error(error, &*self.server))?;
        let has_ended = session.lease.verdict(Tick::now()) == Some(LostReason::SessionExpired);
        if !reply.is_expired && !has_ended && ensemble == session.ensemble {
            session.connection = connection;
            return Ok(());
        }
        let identity = &self.shared.identity;
        *session =
            Session::open_on(connection, ensemble, &*self.server, identity, self.session_timeout).await?;
        self.liveness.forget();
        self.last_reconciliation = Tick::now();
        self.shared.start_new_session(session.id, session.lease.clone(), ensemble);
        Ok(())
    }

    fn unavailable(&self, asked: Tick) -> Error {
        Error::Unavailable { servers: self.server.address(), waited: asked.elapsed(), source: None }
    }
}

fn mark_holders(queue: Vec<(Kind, QueueEntry)>) -> Vec<QueueEntry> {
    let Some(&(first, _)) = queue.first() else { return Vec::new() };
    let mut all_share = true;
    let mark = |(ahead, (kind, entry)): (usize, (Kind, QueueEntry))| {
        all_share &= kind.shares_with(first);
        QueueEntry { is_holder: kind.may_hold(ahead, all_share), ..entry }
    };
    queue.into_iter().enumerate().map(mark).collect()
}
