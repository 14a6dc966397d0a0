//! Turns zklock's tracing spans into the events that the page draws.

use std::{
    collections::{HashMap, VecDeque},
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::SystemTime,
};

use serde::{Deserialize, Serialize};
use tokio::sync::broadcast;
use tracing::{
    Level, Metadata, Span, Subscriber,
    field::{Field, Visit},
    span::{Attributes, Id, Record},
};
use tracing_subscriber::{Layer, filter, layer::Context, prelude::*, registry::LookupSpan};

/// A tracing layer that records the steps of every locked call. It reads the `zk_lock` span that
/// zklock opens for each call, so the handlers need no instrumentation.
///
/// zklock records the span's `token` field when it grants the lock, and the `outcome` field before
/// it releases the lock. The events therefore appear in the order in which they happened. The
/// exception is a transaction lock, which the COMMIT releases just before `outcome` is recorded.
#[derive(Clone)]
pub(crate) struct Timeline(Arc<Shared>);

struct Shared {
    next_call: AtomicU64,
    sender: mpsc::Sender<Event>,
    past: Mutex<VecDeque<Event>>,
    live: broadcast::Sender<Event>,
}

/// An event that reports that a call has reached a new step.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Event {
    /// The time of the event, in milliseconds since the Unix epoch.
    pub(crate) at: f64,
    pub(crate) port: u16,
    pub(crate) call: u64,
    pub(crate) function: String,
    pub(crate) path: String,
    pub(crate) fair: bool,
    pub(crate) step: Step,
    /// The fencing token for `Step::Holds`, or the outcome of the call for `Step::Ended`.
    pub(crate) detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Step {
    /// The call is waiting for the lock.
    Waits,
    /// The call holds the lock, and its body is running.
    Holds,
    /// The call has released the lock before its body began, and has waited for it again. zklock does
    /// that if another transaction keeps the call from beginning its own, as SQLite's one writer
    /// does. The span shows only the next grant, so this event has the time of that grant.
    Requeued,
    /// The call has exceeded its `timeout`, and zklock is cancelling its body.
    Stopping,
    /// The body did not yield in time, so the reaper has ended its transaction and released its lock
    /// by force.
    Forced,
    /// The call has committed, has rolled back, or never got the lock.
    Ended,
}

/// A span extension that holds the current state of a call.
struct Call(Event);

/// A span extension that holds the port on which a request arrived.
struct Port(u16);

const HISTORY_LEN: usize = 500;

impl Timeline {
    /// Creates the timeline and installs it as the global tracing subscriber.
    pub(crate) fn start() -> Self {
        let (live, _) = broadcast::channel(1024);
        let (sender, receiver) = mpsc::channel();
        let shared = Shared { next_call: AtomicU64::new(1), sender, past: Mutex::default(), live };
        let timeline = Self(Arc::new(shared));
        // A dedicated thread publishes the events. Tokio runs a woken task on the worker that woke
        // it, so a body that blocks its worker would otherwise also block the subscribers.
        thread::spawn({
            let timeline = timeline.clone();
            move || receiver.into_iter().for_each(|event| timeline.publish(event))
        });
        let wanted = filter::filter_fn(|metadata: &Metadata<'_>| {
            metadata.target() == "zklock" || metadata.target() == module_path!()
        });
        tracing_subscriber::registry().with(timeline.clone().with_filter(wanted)).init();
        timeline
    }

    /// Returns the span in which a request to `port` runs.
    pub(crate) fn request(port: u16) -> Span {
        tracing::info_span!("request", port)
    }

    /// Returns the recent events and a receiver for all later ones.
    pub(crate) fn watch(&self) -> (VecDeque<Event>, broadcast::Receiver<Event>) {
        let past = self.past();
        (past.clone(), self.0.live.subscribe())
    }

    fn emit(&self, call: &Event, step: Step, detail: &str) {
        let event = Event { at: now(), step, detail: detail.to_owned(), ..call.clone() };
        // Sending cannot fail, because the publishing thread runs until the process exits.
        let _ = self.0.sender.send(event);
    }

    fn publish(&self, event: Event) {
        let mut past = self.past();
        // After its error, the reaper logs one more warning for the same token, which is no new step.
        let was_forced = |earlier: &Event| (earlier.call, earlier.step) == (event.call, Step::Forced);
        if event.step == Step::Stopping && past.iter().any(was_forced) {
            return;
        }
        if past.len() == HISTORY_LEN {
            past.pop_front();
        }
        past.push_back(event.clone());
        // Sending fails if there are no subscribers, which is fine.
        let _ = self.0.live.send(event);
    }

    fn past(&self) -> MutexGuard<'_, VecDeque<Event>> {
        self.0.past.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records `step` for the call that holds `token`. zklock's warnings about a `timeout` name
    /// the fencing token of the call.
    fn emit_for_token(&self, token: &str, step: Step) {
        let call =
            self.past().iter().find(|event| event.step == Step::Holds && event.detail == token).cloned();
        if let Some(call) = call {
            self.emit(&call, step, "");
        }
    }
}

/// Returns the current time, in milliseconds since the Unix epoch.
pub(crate) fn now() -> f64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64() * 1e3
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Timeline {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        let fields = Fields::of(|visit| attributes.record(visit));
        if let Ok(port) = fields.get("port").parse() {
            span.extensions_mut().insert(Port(port));
        }
        let port = span.scope().find_map(|outer| outer.extensions().get::<Port>().map(|&Port(port)| port));
        if let (Some(port), "zk_lock") = (port, span.name()) {
            let function = fields.get("function").rsplit("::").next().unwrap_or_default();
            let call = Event {
                at: 0.0,
                port,
                call: self.0.next_call.fetch_add(1, Ordering::Relaxed),
                function: function.to_owned(),
                path: fields.get("path").to_owned(),
                fair: fields.get("kind") == "fair",
                step: Step::Waits,
                detail: String::new(),
            };
            self.emit(&call, Step::Waits, "");
            span.extensions_mut().insert(Call(call));
        }
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        let mut extensions = span.extensions_mut();
        let Some(Call(call)) = extensions.get_mut::<Call>() else { return };
        let fields = Fields::of(|visit| values.record(visit));
        for (field, step) in [("token", Step::Holds), ("outcome", Step::Ended)] {
            let value = fields.get(field);
            if !value.is_empty() && call.step != Step::Ended {
                if (call.step, step) == (Step::Holds, Step::Holds) {
                    self.emit(call, Step::Requeued, "");
                }
                call.step = step;
                self.emit(call, step, value);
            }
        }
    }

    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let fields = Fields::of(|visit| event.record(visit));
        match *event.metadata().level() {
            Level::WARN => self.emit_for_token(fields.get("token"), Step::Stopping),
            Level::ERROR => self.emit_for_token(fields.get("token"), Step::Forced),
            _ => {}
        }
    }

    fn on_close(&self, id: Id, context: Context<'_, S>) {
        let Some(span) = context.span(&id) else { return };
        if let Some(Call(call)) = span.extensions().get::<Call>()
            && call.step != Step::Ended
        {
            self.emit(call, Step::Ended, "cancelled");
        }
    }
}

/// The fields of a span or an event, formatted as strings.
#[derive(Default)]
struct Fields(HashMap<&'static str, String>);

impl Fields {
    fn of(record: impl FnOnce(&mut Self)) -> Self {
        let mut fields = Self::default();
        record(&mut fields);
        fields
    }

    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }
}
