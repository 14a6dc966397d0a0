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

use super::log;
use crate::sync::Mutex;

const REFRESH_INTERVAL: Duration = Duration::from_millis(250);

/// The gauges of all observers in this process. They share one table, because several `Locks` add to
/// the same series.
#[derive(Debug, Default)]
pub(super) struct Gauges(Mutex<HashMap<Series, f64>>);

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
        let mut values = self.0.lock();
        let value = values.entry((recorder(), name, labels)).or_default();
        *value = change(*value);
        gauge.set(*value);
    }

    fn refresh(&self) {
        for ((owner, name, labels), value) in &*self.0.lock() {
            if *owner == recorder() {
                gauge!(*name, labels).set(*value);
            }
        }
    }
}

fn recorder() -> usize {
    with_recorder(|recorder| std::ptr::from_ref(recorder).cast::<()>().addr())
}
