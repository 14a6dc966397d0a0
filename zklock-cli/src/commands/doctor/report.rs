//! The findings of `zklock doctor`, and the checks that several stores share.

use std::{
    fmt::Display,
    time::{Duration, Instant},
};

use serde::Serialize;
use zklock::__private::typed::bounded;

/// The longest time for which the heartbeats of a session are watched.
const LONGEST_WATCH: Duration = Duration::from_secs(15);

#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    pub(super) findings: Vec<Finding>,
    /// The id in `zklock_server`, as the checks of an SQL database have read it.
    #[serde(skip)]
    pub(super) store_id: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Finding {
    pub(super) level: Level,
    /// The name of the check, which scripts can rely on.
    pub(super) check: &'static str,
    pub(super) message: String,
    /// What the operator should do. It is empty if there is nothing to do. Any further lines are SQL.
    pub(super) advice: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Level {
    Ok,
    /// A fact that matters only in some setups.
    Note,
    /// Locks work now, but they can block, fail or have two holders.
    Warning,
    /// Locks cannot work.
    Error,
}

/// A process, as its session describes it.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: String,
    pub(super) identity: String,
    pub(super) heartbeat: String,
    pub(super) timeout: Duration,
}

impl Report {
    pub(super) fn add(&mut self, level: Level, check: &'static str, message: impl Display, advice: &str) {
        self.findings.push(Finding {
            level,
            check,
            message: bounded(&message.to_string()),
            advice: advice.to_owned(),
        });
    }

    /// Records that a check could not run, so that its silence is not taken for success.
    pub(super) fn skipped(&mut self, check: &'static str, error: impl Display) {
        self.add(Level::Note, check, format_args!("not checked: {error}"), "");
    }

    /// Returns whether `check` has reported a problem.
    pub(super) fn has(&self, check: &str) -> bool {
        self.findings.iter().any(|finding| finding.check == check && finding.level >= Level::Warning)
    }

    /// Replaces the findings of `check`, if it has any, by a note that gives the reason `why` they mean nothing.
    pub(super) fn withdraw(&mut self, check: &'static str, why: &str) {
        if self.findings.iter().any(|finding| finding.check == check) {
            self.findings.retain(|finding| finding.check != check);
            self.skipped(check, why);
        }
    }

    pub(super) fn unreachable(&mut self, error: impl Display) {
        self.add(Level::Error, "connection", error, "Check the address, the credentials and the network.");
    }

    /// Reports the sessions whose heartbeats have stopped. It watches the counters instead of
    /// trusting a clock, and returns as soon as every counter has changed.
    pub(super) async fn watch_sessions<E: Display>(
        &mut self,
        mut read: impl AsyncFnMut() -> Result<Vec<Session>, E>,
    ) {
        let mut silent = match read().await {
            Ok(sessions) => sessions,
            Err(error) => return self.skipped("sessions", error),
        };

        let started = Instant::now();
        let count = silent.len();
        while silent.iter().any(|session| started.elapsed() < session.timeout.min(LONGEST_WATCH)) {
            tokio::time::sleep(Duration::from_millis(100)).await;
            match read().await {
                Ok(now) => silent
                    .retain(|old| now.iter().any(|new| new.id == old.id && new.heartbeat == old.heartbeat)),
                Err(error) => return self.skipped("sessions", error),
            }
        }

        self.add(Level::Ok, "sessions", format_args!("processes with a session: {count}"), "");
        for Session { identity, timeout, .. } in silent {
            if timeout > LONGEST_WATCH {
                let message = format!(
                    "{identity} sent no heartbeat for {LONGEST_WATCH:?}; its session lasts {timeout:?}"
                );
                self.add(Level::Note, "dead-session", message, "Check whether that process still runs.");
            } else {
                self.add(
                    Level::Warning,
                    "dead-session",
                    format_args!("{identity} has stopped sending heartbeats, and its session still exists"),
                    "Any process that stays connected for one `session_timeout` removes the session and its \
                     locks. If that process still runs, find out why the store does not accept its writes. Otherwise, \
                     `zklock break PATH` frees a lock now.",
                );
            }
        }
    }
}
