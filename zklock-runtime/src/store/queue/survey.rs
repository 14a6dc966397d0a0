//! Frees the locks of dead processes while a program connects.
//!
//! A session expires when another process has seen its heartbeat unchanged for the session timeout.
//! A program that starts, tries a lock once and exits never stays that long, so among such programs
//! a dead holder would keep its lock forever. The server's clock therefore selects the sessions
//! that look dead, and the connecting program watches those until each has either sent a heartbeat
//! or expired. A wrong clock can cause this delay, but it cannot expire a live session.

use std::{collections::HashMap, time::Duration};

use tokio::time::sleep;

use super::{
    Settings,
    expiry::Liveness,
    server::{Failure, Heartbeat, Inspected, LockConnection, MAX_WATCHED, Survey, Surveyed},
};
use crate::{background::clock::Tick, error::Cause, observe::log, typed::library_or_command};

/// How often the suspected sessions are read.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Watches the sessions in `survey` that look dead, and expires those that send no heartbeat within
/// their session timeout.
///
/// A session whose timeout exceeds `connect_timeout` is watched only while it has an entry in the
/// queue of `watched_path`. A service must not start late because of a lock that it may never need,
/// and it frees such locks once it is running.
pub(super) async fn expire_dead<C: LockConnection>(
    connection: &mut C,
    mut survey: Survey,
    settings: &Settings,
) -> Result<(), C::Error> {
    let mut suspects: HashMap<_, _> =
        overdue(&survey).map(|heartbeat| (heartbeat.session, heartbeat.clone())).collect();
    if suspects.values().any(|suspect| !suspect.lease.is_zero()) {
        log!(info: sessions = suspects.len(), "zklock is watching the heartbeats of processes that may be \
            dead, and frees their locks if no heartbeat arrives; no action is needed");
        settings.last_cause.set(Some(Cause::watching_sessions()));
    }

    let mut liveness = Liveness::default();
    let mut asked = Tick::now();
    let limit = time_limit(&survey, settings);
    let stop_removing = asked + limit + limit / 2;

    loop {
        let heartbeats: Vec<_> = survey.sessions.into_iter().map(|session| session.heartbeat).collect();
        let unchanged = heartbeats.iter().filter(|now| suspects.get(&now.session) == Some(now));
        suspects = unchanged.map(|now| (now.session, now.clone())).collect();

        for dead in liveness.observe(heartbeats, uuid::Uuid::nil(), asked, Tick::now()) {
            suspects.remove(&dead.session);
            while Tick::now() < stop_removing {
                match connection.end_session(dead.session, Some(dead.number)).await {
                    Ok(false) => {}
                    Err(error) if !error.is_server_reply() => return Err(error),
                    // A rejected removal must not keep this program from starting.
                    Ok(true) | Err(_) => break,
                }
            }
        }

        if suspects.is_empty() || Tick::now() >= stop_removing {
            return Ok(());
        }

        if suspects.values().all(|suspect| suspect.lease > settings.connect_timeout) {
            let Some(path) = &settings.watched_path else {
                let setting = library_or_command("`connect_timeout`", "--connect-timeout");
                let theirs = library_or_command("`session_timeout`", "--session-timeout");
                log!(warn: sessions = suspects.len(), "other processes may have died while holding locks. \
                    The first calls for those locks may have to wait; to free such locks while connecting, \
                    set {setting} to at least the {theirs} of those processes");
                return Ok(());
            };

            let is_suspect =
                |(_, session, _): &Inspected| session.is_some_and(|id| suspects.contains_key(&id));
            if connection.inspect(path).await.is_ok_and(|queue| !queue.iter().any(is_suspect)) {
                return Ok(());
            }
        }

        sleep(POLL_INTERVAL).await;
        asked = Tick::now();
        survey = connection.survey().await?;
    }
}

/// Returns the longest session timeout that [`expire_dead`] may wait for.
pub(super) fn time_limit(survey: &Survey, settings: &Settings) -> Duration {
    if settings.watched_path.is_none() {
        return settings.connect_timeout;
    }
    overdue(survey).map(|heartbeat| heartbeat.lease).fold(settings.connect_timeout, Duration::max)
}

/// Returns the sessions that look dead by the server's clock.
fn overdue(survey: &Survey) -> impl Iterator<Item = &Heartbeat> {
    // A dead session that has no lock requests blocks nothing. Spend time on such sessions only if
    // so many have piled up that they fill the survey.
    let is_crowded = survey.sessions.len() >= MAX_WATCHED;
    let is_overdue = move |session: &&Surveyed| {
        let silence = u64::try_from(survey.now.saturating_sub(session.last_heard)).unwrap_or(0);
        Duration::from_micros(silence) > session.heartbeat.lease && (session.has_entries || is_crowded)
    };
    survey.sessions.iter().filter(is_overdue).map(|session| &session.heartbeat)
}
