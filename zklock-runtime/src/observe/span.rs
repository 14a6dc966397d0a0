//! Reports the progress of one call to its tracing span and to the observer.

use std::{fmt, sync::Arc, time::Duration};

use tracing::{Span, field, span::Entered};

use super::{CallInfo, Event, Observer, log, tell};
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
/// The value is part of every call's future. If the span is disabled, and there is neither an observer
/// nor `max_calls`, it is a null pointer and allocates nothing.
pub(crate) struct CallSpan(Option<Box<Enabled>>);

struct Enabled {
    span: Span,
    /// The permit of `max_calls`. It is stored here, because only the span lasts for exactly one call.
    permit: Option<CallPermit>,
    observed: Option<Observed>,
}

/// A call that the observer was told about. Dropping this value reports `Event::Finished`, which
/// covers calls that are cancelled or that panic.
struct Observed {
    observer: Arc<dyn Observer>,
    call: CallInfo,
    clock: Clock,
    asked: Tick,
    granted: Option<Tick>,
    outcome: Mutex<&'static str>,
}

impl CallSpan {
    /// Creates the span for a call that requests `paths`. The empty fields are recorded as their
    /// values become known. `wait` and `held` are in microseconds, and the documentation of the
    /// `zklock` crate lists the values of `outcome`.
    pub(crate) fn new(paths: &impl fmt::Display, options: &LockOptions) -> Self {
        Self::from(tracing::info_span!(
            target: "zklock",
            "zk_lock",
            path = %paths,
            kind = options.kind.name(),
            function = options.function,
            wait = field::Empty,
            held = field::Empty,
            token = field::Empty,
            outcome = field::Empty,
        ))
    }

    /// Reports the call's request, and from now on all of its events, to `observer`.
    pub(crate) fn observe(&mut self, observer: &Arc<dyn Observer>, call: CallInfo, clock: &Clock) {
        tell(|| observer.on_event(&Event::Requested { call: &call }));
        self.enable().observed = Some(Observed {
            observer: observer.clone(),
            call,
            clock: clock.clone(),
            asked: clock.now(),
            granted: None,
            outcome: Mutex::new("dropped"),
        });
    }

    /// Keeps `permit` until the call has finished.
    pub(crate) fn keep(&mut self, permit: CallPermit) {
        self.enable().permit = Some(permit);
    }

    #[cfg(feature = "sqlx")]
    pub(crate) fn permit(&self) -> Option<&CallPermit> {
        self.0.as_ref()?.permit.as_ref()
    }

    fn enable(&mut self) -> &mut Enabled {
        self.0.get_or_insert_with(|| Box::new(Enabled { span: Span::none(), permit: None, observed: None }))
    }

    pub(crate) fn enter(&self) -> Option<Entered<'_>> {
        self.0.as_ref().map(|enabled| enabled.span.enter())
    }

    pub(crate) fn granted(&mut self, hold: &Hold, asked: Tick) {
        let Some(enabled) = &mut self.0 else { return };
        if let Some(Observed { observer, call, clock, asked, granted, .. }) = &mut enabled.observed {
            let waited = granted.insert(clock.now()).since(*asked);
            tell(|| observer.on_event(&Event::Granted { call, waited }));
        }
        let span = &enabled.span;
        if !span.is_disabled() {
            span.record("wait", micros(hold.clock().elapsed(asked)));
            span.record("token", field::display(hold.token()));
            log!(debug: parent: span, "granted");
        }
    }

    /// Counts the time since the call's first grant as waiting. The observer gets no second `Granted`.
    #[cfg(feature = "sqlx")]
    pub(crate) fn granted_again(&mut self, hold: &Hold) {
        let Some(enabled) = &mut self.0 else { return };
        if let Some(observed) = &mut enabled.observed {
            observed.granted = Some(observed.clock.now());
        }
        enabled.span.record("token", field::display(hold.token()));
    }

    pub(crate) fn refused(&self, clock: &Clock, asked: Tick, error: &Error) {
        let Some(Enabled { span, .. }) = self.0.as_deref() else { return };
        span.record("wait", micros(clock.elapsed(asked)));
        outcome(self, error.kind());
        if !span.is_disabled() {
            log!(debug: parent: span, %error, "not granted");
        }
    }

    pub(crate) fn released(&self, hold: &Hold) {
        let Some(Enabled { span, .. }) = self.0.as_deref() else { return };
        span.record("held", micros(hold.held_for()));
        match hold.state() {
            State::Ended(LostReason::Overrun) => outcome(self, "overrun"),
            State::Held | State::Committing | State::Released | State::Ended(LostReason::Released) => {}
            State::Ended(_) => outcome(self, "lost"),
        }
    }
}

impl From<Span> for CallSpan {
    fn from(span: Span) -> Self {
        Self((!span.is_disabled()).then(|| Box::new(Enabled { span, permit: None, observed: None })))
    }
}

/// Records how the call ended. A later outcome replaces an earlier one.
pub(crate) fn outcome(span: &CallSpan, outcome: &'static str) {
    let Some(Enabled { span, observed, .. }) = span.0.as_deref() else { return };
    if let Some(observed) = observed {
        *observed.outcome.lock() = outcome;
    }
    span.record("outcome", outcome);
}

impl CallInfo {
    pub(crate) fn new(path: &LockPath, options: &LockOptions, template: Option<&'static str>) -> Self {
        Self { function: options.function, template, path: path.clone(), kind: options.kind.name() }
    }
}

impl Drop for Observed {
    fn drop(&mut self) {
        let now = self.clock.now();
        let event = Event::Finished {
            call: &self.call,
            waited: self.granted.unwrap_or(now).since(self.asked),
            held: self.granted.map(|granted| now.since(granted)),
            outcome: self.outcome.get_mut(),
        };
        tell(|| self.observer.on_event(&event));
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
