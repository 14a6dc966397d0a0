//! The lookup that a `once` call makes after it has got `Busy`, in a transaction that another call is using.

use std::{cell::Cell, time::Duration};

use anyhow::Result;
use tokio::sync::Notify;
use tokio_postgres::Transaction;
use zklock::{Error, Locks, zk_lock};
use zklock_fixtures::{
    PATIENCE,
    libraries::{Library, client},
    soon,
};

use crate::world::World;

#[derive(Default)]
struct Writer {
    has_started: Notify,
    should_stop: Cell<bool>,
}

/// Increments the counter until it is told to stop, and returns how often it has done so.
#[zk_lock(
    path = "/orders/{id}",
    once(name = "pay", key = "{id}", skip(wait, writer)),
    wait = wait,
    locks = locks,
    until_commit = tx
)]
async fn pay(locks: &Locks, tx: &Transaction<'_>, id: u32, wait: Duration, writer: &Writer) -> Result<u64> {
    writer.has_started.notify_one();
    let mut increments = 0;
    while !writer.should_stop.get() {
        increments += tx.execute("UPDATE counter SET n = n + 1", &[]).await?;
    }
    Ok(increments)
}

/// The lookup rolls back to a savepoint, which would also undo what the running call has written meanwhile.
#[tokio::test]
async fn g14_the_lookup_of_a_busy_call_undoes_no_write_of_a_running_call() -> Result<()> {
    let world = World::new(Library::TokioPostgres).await;
    let mut client = client(&world.url).await;
    let tx = client.transaction().await?;

    let writer = Writer::default();
    let running = Box::pin(pay(&world.ours, &tx, 1, PATIENCE, &writer));
    let busy = async {
        soon("the first body", writer.has_started.notified()).await;
        let result = Box::pin(pay(&world.ours, &tx, 2, Duration::from_millis(100), &writer)).await;
        writer.should_stop.set(true);
        result
    };
    let (increments, busy) = tokio::join!(running, busy);
    tx.commit().await?;

    assert_eq!(busy.unwrap_err().downcast_ref().map(Error::kind), Some("busy"));
    assert_eq!(world.sql("SELECT n FROM counter").await, increments?.to_string());
    Ok(())
}
