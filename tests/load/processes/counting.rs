//! Two processes increment one counter, and neither loses an update.

use zklock_fixtures::{
    Outcome,
    counting::{Entry, count},
    shared_store::Store,
    size,
};

zklock_fixtures::on_every_shared_store! {
    g09_two_processes_count_exactly_and_in_order
    g01_two_processes_count_exactly_without_a_fence
    g01_two_processes_count_exactly_with_an_unfair_lock_and_no_fence
}

async fn g09_two_processes_count_exactly_and_in_order(store: Store) -> Outcome {
    let log = count(store, "fair", &[size(24, 250); 2]).await?;
    assert_queue_order(&log);
    Ok(())
}

/// Only the lock keeps the processes apart.
async fn g01_two_processes_count_exactly_without_a_fence(store: Store) -> Outcome {
    let log = count(store, "fair unfenced", &[size(24, 250); 2]).await?;
    assert_queue_order(&log);
    Ok(())
}

async fn g01_two_processes_count_exactly_with_an_unfair_lock_and_no_fence(store: Store) -> Outcome {
    count(store, "unfair unfenced", &[size(24, 250); 2]).await.map(drop)
}

/// Checks that the lock was granted in queue order.
fn assert_queue_order(log: &[Entry]) {
    // A transaction lock has no position in the queue.
    let log: Vec<_> = log.iter().filter(|entry| entry.node != "transaction").collect();
    // The position is the sequence number at the end of a node's name, or the ticket number.
    let position =
        |entry: &Entry| entry.node.rsplit(['-', ' ']).next().and_then(|number| number.parse::<u64>().ok());
    for pair in log.windows(2) {
        let (first, second) = (position(pair[0]), position(pair[1]));
        assert!(first.is_some() && first < second, "overtaken: {pair:?}");
    }
}
