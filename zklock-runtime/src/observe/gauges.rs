//! Keeps the values of the gauges, and writes them again at regular intervals.
//!
//! An exporter can be set to drop every series that has not been written for some time. A gauge that
//! is written only when it changes would then disappear, and a relative update would start from zero.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    thread,
    time::Duration,
};

use ::metrics::{counter, gauge, with_recorder};

use super::{Health, log};
use crate::sync::Mutex;

const REFRESH_INTERVAL: Duration = Duration::from_millis(250);

/// The gauges of all observers in this process. They share one table, because several `Locks` add to
/// the same series.
#[derive(Debug, Default)]
pub(super) struct Gauges {
    values: Mutex<HashMap<Series, f64>>,
    /// The `Locks` that are open, by the id of their observer.
    open: Mutex<HashMap<u64, Readiness>>,
}

#[derive(Debug)]
struct Readiness {
    recorder: usize,
    is_ready: bool,
}

/// The address of the recorder, which can differ between threads, and a gauge's name and labels.
type Series = (usize, &'static str, Vec<Label>);
type Label = (&'static str, &'static str);

impl Gauges {
    /// Returns the table of this process. The first call starts a thread that refreshes the gauges
    /// and the counter `counter` in the global recorder, until the last observer is dropped.
    pub(super) fn shared(counter: &'static str) -> Arc<Self> {
        // The table is process-wide, like the global recorder whose series all observers add to.
        static SHARED: Mutex<Weak<Gauges>> = Mutex::new(Weak::new());

        let mut shared = SHARED.lock();
        if let Some(gauges) = shared.upgrade() {
            return gauges;
        }

        let gauges = Arc::new(Self::default());
        *shared = Arc::downgrade(&gauges);

        let weak = shared.clone();
        let refresh = move || {
            while let Some(gauges) = weak.upgrade() {
                gauges.refresh();
                // The sleeping thread must not keep the table alive.
                drop(gauges);

                counter!(counter).increment(0);
                thread::sleep(REFRESH_INTERVAL);
            }
        };
        if let Err(error) = thread::Builder::new().name("zklock-metrics".to_owned()).spawn(refresh) {
            log!(warn: %error, "cannot start the thread that refreshes the gauges, so an exporter may drop \
                those that rarely change");
        }

        gauges
    }

    /// Changes a gauge. The write happens under the mutex, so that an older value cannot overwrite it.
    pub(super) fn update(&self, name: &'static str, labels: &[Label], change: impl FnOnce(f64) -> f64) {
        let labels = labels.to_vec();
        let gauge = gauge!(name, &labels);
        let mut values = self.values.lock();
        let value = values.entry((recorder(), name, labels)).or_default();
        *value = change(*value);
        gauge.set(*value);
    }

    /// Records the `health` of the `Locks` of the observer `id`. The gauge `name` becomes 1 if a `Locks` is
    /// open and all open ones are ready, and 0 otherwise.
    pub(super) fn update_readiness(&self, name: &'static str, id: u64, health: Health) {
        let recorder = recorder();
        let mut open = self.open.lock();
        if matches!(health, Health::ShuttingDown | Health::Closed) {
            open.remove(&id);
        } else {
            open.insert(id, Readiness { recorder, is_ready: health.is_ready() });
        }

        let states = open.values().filter(|locks| locks.recorder == recorder).map(|locks| locks.is_ready);
        let are_all_ready = states.reduce(|one, other| one && other).unwrap_or(false);
        self.update(name, &[], |_| are_all_ready.into());
    }

    fn refresh(&self) {
        for ((owner, name, labels), value) in &*self.values.lock() {
            if *owner == recorder() {
                gauge!(*name, labels).set(*value);
            }
        }
    }
}

fn recorder() -> usize {
    with_recorder(|recorder| std::ptr::from_ref(recorder).cast::<()>().addr())
}
