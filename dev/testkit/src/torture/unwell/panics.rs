//! Records every panic of the process.
//!
//! Tokio and zklock catch the panics of background tasks, so no result shows them. With
//! `panic = "abort"`, each of them would end a service.

use std::panic;
use std::sync::mpsc::{Receiver, channel};

use super::journal::Journal;

pub(super) struct Panics(Receiver<String>);

impl Panics {
    /// Installs a panic hook, which also calls the previous one.
    pub(super) fn record() -> Self {
        let (sender, receiver) = channel();
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            let _ = sender.send(panic.to_string());
            previous(panic);
        }));
        Self(receiver)
    }

    /// Adds the panics since the last report to the violations in `journal`.
    pub(super) fn report(&self, journal: &mut Journal) {
        for message in self.0.try_iter() {
            journal.report("panic", message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_caught_panic_is_a_violation() {
        let panics = Panics::record();
        tokio::spawn(async { panic!("in a background task") }).await.unwrap_err();

        let mut journal = Journal::default();
        panics.report(&mut journal);
        assert!(journal.violations["panic"].iter().any(|message| message.contains("in a background task")));
    }
}
