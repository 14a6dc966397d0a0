//! Detects faults that the test did not inject: a busy machine may stall for longer than the
//! session timeout.

use std::time::Duration;

use tokio::time::Instant;

use crate::torture::history::Reach;
use crate::torture::record::Record;
use crate::torture::store::{SESSION, Store};

/// Detects periods in which this process or the lock store did not respond, and records them as
/// faults. A lock that is lost during such a stall then has a cause and is not a violation.
pub(crate) async fn watch<T>(store: &Store, record: &Record) -> T {
    const EACH: Duration = Duration::from_millis(100);
    /// The shortest delay that counts as a stall. A few such delays between a heartbeat and its
    /// reply put the session at risk.
    const LONG: Duration = Duration::from_millis(700);

    let mut turn = 0;
    loop {
        let start = Instant::now();
        let undisturbed = !record.is_disturbed();
        tokio::time::sleep(EACH).await;
        turn += 1;
        if undisturbed {
            let _ = tokio::time::timeout(SESSION, store.ping(turn)).await;
        }
        let took = start.elapsed();
        if took > EACH + LONG && undisturbed && !record.is_disturbed() {
            let fault = format!("Stall {{ took: {took:?} }}");
            record.add_past_fault(&fault, took, SESSION, Reach::LOCKS);
        }
    }
}
