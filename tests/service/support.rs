//! Deadlines, an observer that remembers its events, and a candidate for a leader election.

use std::sync::{Arc, Mutex};

use tokio::sync::mpsc;
use zklock::{Error, Event, Locks, Observer, Term};
use zklock_fixtures::PATIENCE;

/// Awaits `future`, and fails the test if that takes longer than the deadline.
pub(crate) async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.expect("the deadline passed")
}

pub(crate) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    zklock_testkit::wait_until(PATIENCE, what, async || condition()).await.unwrap();
}

/// An observer that describes each event in one line.
#[derive(Clone, Default)]
pub(crate) struct Events(Arc<Mutex<Vec<String>>>);

impl Events {
    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap())
    }

    pub(crate) fn count(&self, event: &str) -> usize {
        self.0.lock().unwrap().iter().filter(|seen| *seen == event).count()
    }
}

impl Observer for Events {
    fn on_event(&self, event: &Event<'_>) {
        let line = match event {
            Event::Requested { call, .. } => format!("requested {}", call.template.unwrap_or(call.function)),
            Event::Granted { .. } => "granted".to_owned(),
            Event::Finished { outcome, held: Some(_), .. } => format!("held and {outcome}"),
            Event::Finished { outcome, held: None, .. } => format!("waited and {outcome}"),
            Event::HealthChanged { health, .. } => health.to_string(),
            Event::LeadershipChanged { is_leader, function, .. } => format!("{function} leads: {is_leader}"),
            other => format!("{other:?}"),
        };
        self.0.lock().unwrap().push(line);
    }
}

pub(crate) type Candidate = tokio::task::JoinHandle<Result<(), Error>>;

/// Spawns a candidate whose work never ends. The channel receives each of its terms.
pub(crate) fn candidate(locks: &Locks, path: &str) -> (Candidate, mpsc::UnboundedReceiver<Term>) {
    let (sender, terms) = mpsc::unbounded_channel();
    let task = tokio::spawn(locks.lead(path.to_owned(), move |term| {
        let _ = sender.send(term);
        std::future::pending()
    }));
    (task, terms)
}
