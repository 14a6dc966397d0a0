//! The task of one listener, which owns its connection. The driver never waits for this task, so a
//! connection that hangs cannot delay a heartbeat.

use std::{
    io,
    task::{Context, Poll},
    time::Duration,
};

use sqlx::{
    AssertSqlSafe, ConnectOptions as _, Connection as _, MySqlConnection, Row as _,
    mysql::MySqlConnectOptions, raw_sql,
};
use tokio::{
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    task::JoinSet,
    time::timeout,
};

use super::super::statements::SETTINGS;
use crate::{background::clock::Tick, boxed::boxed, observe::log};

/// How long a listener keeps its connection without a wait. This exceeds the longest gap between the waits of a
/// process that listens, so a trickle of waits needs only one login.
const IDLE_TIME: Duration = super::LONGEST_GAP.saturating_mul(3);

/// The time limit for connecting and for each request. The server ends a wait after a second.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a listener checks that the server has connections to spare.
const SPARE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The handle of a listener's task. Dropping it stops the task.
pub(super) struct Task {
    names: UnboundedSender<String>,
    events: UnboundedReceiver<Event>,
    /// Dropping this set aborts the task.
    _running: JoinSet<()>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Connected,
    /// The awaited lock is free, or the server has interrupted the wait.
    Released,
    /// The wait has reached its time limit.
    StillHeld,
    /// The listener has closed its idle connection, has lost it, or could not reach the server.
    Closed,
    /// The server has rejected the login, or cannot spare the connection. Another listener would fare no better,
    /// and repeated wrong passwords can block the account.
    Refused,
}

impl Task {
    /// Starts a listener, which ends once the server has had more than `highest_peak` connections.
    pub(super) fn spawn(options: MySqlConnectOptions, highest_peak: u64) -> Self {
        let (names, name_receiver) = unbounded_channel();
        let (event_sender, events) = unbounded_channel();

        let mut task = JoinSet::new();
        task.spawn(boxed(async move {
            match run(options, highest_peak, name_receiver, &event_sender).await {
                Ok(last_event) => _ = event_sender.send(last_event),
                Err(error) => {
                    log!(debug: %error, "zklock has no connection for wakeups, so its waiters poll instead");
                }
            }
        }));
        Self { names, events, _running: task }
    }

    /// Starts a wait for the named lock `name`. The next event reports the end of that wait.
    pub(super) fn wait_for(&self, name: String) {
        let _ = self.names.send(name);
    }

    pub(super) fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Event> {
        self.events.poll_recv(context).map(|event| event.unwrap_or(Event::Closed))
    }
}

/// Opens the connection, serves waits on it, and returns the event that reports its end.
async fn run(
    options: MySqlConnectOptions,
    highest_peak: u64,
    names: UnboundedReceiver<String>,
    events: &UnboundedSender<Event>,
) -> sqlx::Result<Event> {
    // A named lock belongs to no database, so the connection needs none of the pool's hooks.
    let mut connection = match in_time(options.connect()).await {
        Ok(connection) => connection,
        Err(error @ sqlx::Error::Io(_)) => return Err(error),
        Err(error) => {
            log!(debug: %error, "zklock cannot log in for wakeups, so its waiters poll instead");
            return Ok(Event::Refused);
        }
    };
    let result = serve(&mut connection, highest_peak, names, events).await;

    // The server logs a warning for a connection that is only dropped.
    let _ = in_time(connection.close()).await;
    result
}

async fn serve(
    connection: &mut MySqlConnection,
    highest_peak: u64,
    mut names: UnboundedReceiver<String>,
    events: &UnboundedSender<Event>,
) -> sqlx::Result<Event> {
    if !in_time(can_spare_connection(connection, highest_peak)).await? {
        return Ok(Event::Refused);
    }
    let mut last_check = Tick::now();
    let _ = events.send(Event::Connected);

    while let Ok(Some(name)) = timeout(IDLE_TIME, names.recv()).await {
        if last_check.elapsed() >= SPARE_CHECK_INTERVAL {
            if !in_time(can_spare_connection(connection, highest_peak)).await? {
                return Ok(Event::Refused);
            }
            last_check = Tick::now();
        }
        let _ = events.send(in_time(wait_for_release(connection, &name)).await?);
    }
    Ok(Event::Closed)
}

/// Returns whether the server has had at most `highest_peak` connections at once. The server does not report how
/// many of them belonged to this account, so all of them count against the account's limit too.
///
/// The lock connection does not ask for this figure, because the statement waits for several mutexes of the server.
async fn can_spare_connection(connection: &mut MySqlConnection, highest_peak: u64) -> sqlx::Result<bool> {
    let text = format!("{SETTINGS}; SHOW GLOBAL STATUS LIKE 'Max_used_connections'");
    let rows = raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?;
    let peak: u64 = rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get_unchecked(1)?;

    if peak > highest_peak {
        log!(debug: peak, "the server has used more than half of its connections, so zklock's waiters poll");
    }
    Ok(peak <= highest_peak)
}

/// Waits for up to a second, which is the shortest limit that MySQL accepts, until the lock `name` is free.
async fn wait_for_release(connection: &mut MySqlConnection, name: &str) -> sqlx::Result<Event> {
    let text = format!("SELECT GET_LOCK('{name}', 1), RELEASE_ALL_LOCKS()");
    let rows = raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?;

    // MariaDB gives NULL for an interrupted wait. A repeated wait could be interrupted again at once.
    let result: Option<i64> = rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get_unchecked(0)?;
    Ok(if result == Some(0) { Event::StillHeld } else { Event::Released })
}

async fn in_time<T>(request: impl Future<Output = sqlx::Result<T>>) -> sqlx::Result<T> {
    timeout(REQUEST_TIMEOUT, request).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}
