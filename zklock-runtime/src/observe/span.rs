//! Reports the progress of one call to its tracing span and to the observer.
//!
//! Both get their times from one [`Report`], so they agree. The span gets `wait`, `held` and `outcome` only
//! once each, because subscribers show a field that was recorded twice with both of its values.

use std::{fmt, sync::Arc, time::Duration};

use tracing::{Span, field, span::Entered};

use super::{CallInfo, Event, Observer, SharedSpan, log, tell};
use crate::{
    background::clock::{Clock, Tick},
    call_limit::CallPermit,
    error::{Error, LostReason},
    hold::{Hold, State},
    options::LockOptions,
    path::LockPath,
    sync::Mutex,
};

/// The tracing span of one call, together with the state that the observer's events need.
///
/// The value is part of every call's future. If there is no span, no observer and no `max_calls`, it is a
/// null pointer and allocates nothing.
#[derive(Default)]
pub(crate) struct CallSpan(Option<Box<Enabled>>);

#[derive(Default)]
struct Enabled {
    /// The permit of `max_calls`. It is stored here, because only the span lasts for exactly one call.
    permit: Option<CallPermit>,
    report: Option<Report>,
    /// The span in which the reaper and the call's tasks log.
    shared: SharedSpan,
}

/// A call that has an enabled span or an observer. Dropping this value reports the end of the call, which
/// covers calls that are cancelled or that panic.
struct Report {
    span: Span,
    observed: Option<Observed>,
    clock: Clock,
    asked: Tick,
    progress: Mutex<Progress>,
}

/// The observer of a call, and the description of the call that its events carry.
pub(crate) struct Observed {
    pub(crate) observer: Arc<dyn Observer>,
    pub(crate) call: CallInfo,
}

#[derive(Clone, Copy, Default)]
struct Progress {
    /// The time of the latest grant.
    granted: Option<Tick>,
    ended: Option<Tick>,
    /// This is `None` for a call that was dropped.
    outcome: Option<&'static str>,
    has_recorded_wait: bool,
    has_job_failed: bool,
}

impl CallSpan {
    /// Creates the span for a call that requests `paths`, and reports the request to the observer. The
    /// result keeps `permit` until the call has finished.
    ///
    /// `wait` and `held` are in microseconds. The manual's page on monitoring lists the values of `outcome`.
    pub(crate) fn start(
        paths: &impl fmt::Display,
        options: &LockOptions,
        clock: &Clock,
        permit: Option<CallPermit>,
        observed: Option<Observed>,
    ) -> Self {
        let span = tracing::info_span!(
            target: "zklock",
            "zk_lock",
            path = %paths,
            kind = options.kind.name(),
            function = options.function,
            wait = field::Empty,
            held = field::Empty,
            token = field::Empty,
            outcome = field::Empty,
        );
        if span.is_disabled() && observed.is_none() {
            return Self(
                permit.map(|permit| Box::new(Enabled { permit: Some(permit), ..Enabled::default() })),
            );
        }

        if let Some(Observed { observer, call }) = &observed {
            tell(|| observer.on_event(&Event::Requested { call }));
        }

        // With tracing's feature `log`, even a disabled span would write a line for each field.
        let span = if span.is_disabled() { Span::none() } else { span };
        let shared = SharedSpan::new(span.clone());
        let report =
            Report { span, observed, clock: clock.clone(), asked: clock.now(), progress: Mutex::default() };
        Self(Some(Box::new(Enabled { permit, report: Some(report), shared })))
    }

    /// Makes the reaper and the call's tasks log in the caller's span, if the subscriber has filtered out
    /// the span of the call.
    pub(crate) fn fall_back_on_current(&mut self, hold: &Hold) {
        if self.0.as_ref().is_some_and(|enabled| !enabled.shared.is_empty()) {
            return;
        }

        let current = SharedSpan::current();
        if !current.is_empty() {
            hold.set_span(&current);
            self.0.get_or_insert_default().shared = current;
        }
    }

    pub(crate) fn permit(&self) -> Option<&CallPermit> {
        self.0.as_ref()?.permit.as_ref()
    }

    fn report(&self) -> Option<&Report> {
        self.0.as_ref()?.report.as_ref()
    }

    /// Enters the span for a poll of the body. The call gets no further grant, so its `wait` is final.
    pub(crate) fn enter_body(&self) -> Option<Entered<'_>> {
        let report = self.report()?;
        tell(|| report.record_wait());
        Some(report.span.enter())
    }

    /// Records the final `wait` of a plain guard, which may be kept for days.
    pub(crate) fn end_wait(&self) {
        if let Some(report) = self.report() {
            tell(|| report.record_wait());
        }
    }

    /// Reports a grant. If the call has given up an earlier grant, the time since then counts as waiting, and
    /// the observer gets no second `Granted`.
    pub(crate) fn granted(&self, hold: &Hold) {
        let Some(enabled) = &self.0 else { return };
        hold.set_span(&enabled.shared);

        let Some(Report { span, observed, clock, asked, progress }) = &enabled.report else { return };
        let now = clock.now();
        let is_first = progress.lock().granted.replace(now).is_none();
        if is_first && let Some(Observed { observer, call }) = observed {
            tell(|| observer.on_event(&Event::Granted { call, waited: now.since(*asked) }));
        }

        span.record("token", field::display(hold.token()));
        if is_first && !span.is_disabled() {
            log!(debug: parent: span, "granted");
        }
    }

    /// Counts the whole call as waiting, because it had a grant, but has waited in vain for its fence rows.
    /// This has no effect once the body has started.
    pub(crate) fn waited_in_vain(&self) {
        let Some(Report { clock, progress, .. }) = self.report() else { return };
        let now = clock.now();
        let mut progress = progress.lock();
        if !progress.has_recorded_wait {
            progress.granted = Some(now);
        }
    }

    pub(crate) fn refused(&self, error: &Error) {
        outcome(self, error.kind());
        if let Some(Report { span, .. }) = self.report().filter(|report| !report.span.is_disabled()) {
            log!(debug: parent: span, %error, "not granted");
        }
    }

    /// Records that the body of a job has returned an error. Only the span shows that. For the observer, a
    /// call without a transaction is `released` even after an error, and alert rules rely on that.
    pub(crate) fn job_failed(&self) {
        if let Some(report) = self.report() {
            report.progress.lock().has_job_failed = true;
        }
    }

    /// Ends the call in its span. This precedes the release, so a subscriber never sees two holders.
    pub(crate) fn released(&self, hold: &Hold) {
        let Some(report) = self.report() else { return };
        match hold.state() {
            State::Ended(LostReason::Overrun) => outcome(self, "overrun"),
            State::Held | State::Committing | State::Released | State::Ended(LostReason::Released) => {}
            State::Ended(_) => outcome(self, "lost"),
        }
        report.end();
    }
}

/// Notes how the call has ended. A later outcome replaces an earlier one.
pub(crate) fn outcome(span: &CallSpan, outcome: &'static str) {
    if let Some(report) = span.report() {
        report.progress.lock().outcome = Some(outcome);
    }
}

impl Report {
    /// Stops the call's clock, and fills in the remaining fields of its span. Only the first call has an effect.
    fn end(&self) {
        let now = self.clock.now();
        let progress = {
            let mut progress = self.progress.lock();
            if progress.ended.is_some() {
                return;
            }
            progress.ended = Some(now);
            *progress
        };

        self.record_wait();
        if let Some(held) = progress.held() {
            self.span.record("held", micros(held));
        }
        match progress.outcome {
            Some("released") if progress.has_job_failed => _ = self.span.record("outcome", "job failed"),
            Some(outcome) => _ = self.span.record("outcome", outcome),
            None => {}
        }

        // In tracing-opentelemetry 0.34, `on_exit` sets the end time of a span. Without this step, the
        // exported span would end with the last poll of the body. `tests/service/traces` checks this.
        drop(self.span.enter());
    }

    /// Records `wait` in the span, unless that has already happened.
    fn record_wait(&self) {
        let mut progress = self.progress.lock();
        if std::mem::replace(&mut progress.has_recorded_wait, true) {
            return;
        }
        let waited = progress.waited(self.asked);
        drop(progress);

        self.span.record("wait", micros(waited));
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        tell(|| self.end());

        let Some(Observed { observer, call }) = &self.observed else { return };
        let progress = *self.progress.lock();
        let event = Event::Finished {
            call,
            waited: progress.waited(self.asked),
            held: progress.held(),
            outcome: progress.outcome.unwrap_or("dropped"),
        };
        tell(|| observer.on_event(&event));
    }
}

impl Progress {
    fn waited(&self, asked: Tick) -> Duration {
        self.granted.or(self.ended).unwrap_or(asked).since(asked)
    }

    fn held(&self) -> Option<Duration> {
        Some(self.ended?.since(self.granted?))
    }
}

impl CallInfo {
    pub(crate) fn new(path: &LockPath, options: &LockOptions, template: Option<&'static str>) -> Self {
        Self { function: options.function, template, path: path.clone(), kind: options.kind.name() }
    }
}

/// The result is signed, because the visitors of tracing-opentelemetry 0.34 have no `record_u64`, and
/// therefore export an unsigned number as text.
fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}
