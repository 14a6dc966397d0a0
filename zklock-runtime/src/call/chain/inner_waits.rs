//! Lets the attempts of a call with `retry` share one `wait` with the inner locks of their bodies (G13).

use std::{sync::Arc, time::Duration};

use super::Frame;
use crate::sync::Mutex;

/// The waits of the inner calls in one attempt.
#[derive(Debug)]
pub(crate) struct InnerWaits {
    /// What the earlier attempts have left of `wait`. The first attempt has no such limit.
    limit: Option<Duration>,
    spent: Mutex<Duration>,
}

impl InnerWaits {
    pub(crate) fn spent(&self) -> Duration {
        *self.spent.lock()
    }
}

impl Frame {
    /// Starts to count the waits inside this call's body, and limits them to `limit` in total.
    pub(in crate::call) fn count_inner_waits(&self, limit: Option<Duration>) -> Arc<InnerWaits> {
        let waits = Arc::new(InnerWaits { limit, spent: Mutex::default() });
        if let Some(body) = self.as_body() {
            body.extras.lock().get_or_insert_default().inner_waits = Some(waits.clone());
        }
        waits
    }

    /// Records that a call inside this one has waited for `time`.
    pub(in crate::call) fn note_inner_wait(&self, time: Duration) {
        for waits in self.inner_waits() {
            *waits.spent.lock() += time;
        }
    }

    /// Returns how long a call inside this one may still wait, or `None` if no attempt limits that.
    pub(in crate::call) fn rest_of_wait(&self) -> Option<Duration> {
        self.inner_waits().filter_map(|waits| Some(waits.limit?.saturating_sub(waits.spent()))).min()
    }

    fn inner_waits(&self) -> impl Iterator<Item = Arc<InnerWaits>> {
        self.bodies().filter_map(|body| body.extras.lock().as_ref()?.inner_waits.clone())
    }
}
