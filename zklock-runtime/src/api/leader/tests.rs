//! Tests the end of a term.

use std::future::pending;

use super::*;

#[tokio::test]
async fn g01_no_other_process_leads_until_the_tasks_of_a_term_have_stopped() {
    let locks = Locks::builder("memory:").grace(Duration::from_hours(1)).await.unwrap();
    let lock = locks.mutex("/leader").timeout(None);
    let guard = lock.clone().acquire().await.unwrap();
    let term = Term { hold: guard.hold().clone(), locks };

    // A task that is not polled cannot notice the end of its term.
    let task = term.run(pending::<()>());
    term.resign();
    drop(guard);
    assert!(lock.clone().try_acquire().await.unwrap().is_none());

    assert!(matches!(task.await, Err(Error::Lost { .. })));
    assert!(lock.try_acquire().await.unwrap().is_some());
}
