//! Signals to a child process that has called `drain_on_signal`.

use std::{
    env,
    time::{Duration, Instant},
};

use zklock::{Error, Locks, zk_lock};
use zklock_fixtures::{
    Outcome, PATIENCE,
    child::{Child, ROLE, hear, say},
};
use zklock_testkit::Signal;

#[test]
fn a_signal_drains_a_blocked_runtime_and_its_job_finishes() -> Outcome {
    for signal in [Signal::Terminate, Signal::Interrupt] {
        let mut child = Child::start("service", &[])?;
        child.says("started")?;

        child.signal(signal)?;
        child.says("shutting down")?;
        child.tell("finish")?;
        child.says("finished")?;
        child.says("clean: true")?;
        child.ends()?;
    }
    Ok(())
}

/// The child hangs after its `Locks` has closed, as it would while a request keeps its pool from closing.
#[test]
fn a_later_ctrl_c_ends_the_process() -> Outcome {
    let child = Child::start("hanging", &[])?;
    child.says("started")?;
    let first = Instant::now();
    child.signal(Signal::Interrupt)?;

    // The child's output closes when it ends.
    child.says("closed")?;
    while child
        .says_within(Duration::from_millis(100), "nothing")
        .is_err_and(|error| error.to_string().contains("timed out"))
    {
        assert!(first.elapsed() < PATIENCE, "the child ignores Ctrl-C");
        child.signal(Signal::Interrupt)?;
    }

    assert!(first.elapsed() >= Duration::from_millis(500), "an immediate repeat has ended the child");
    let status = child.ends().unwrap_err().to_string();
    assert!(status.contains("130"), "{status}");
    Ok(())
}

pub(crate) async fn child() -> Outcome {
    let Ok(role) = env::var(ROLE) else { return Ok(()) };

    let locks = Locks::memory();
    let draining = locks.drain_on_signal()?;
    if role == "hanging" {
        say("started");
        draining.await;
        locks.close().await;
        say("closed");
        return std::future::pending().await;
    }

    let own = locks.clone();
    locks.schedule(move || report(own.clone()))?;

    draining.await;
    say(&format!("clean: {}", locks.shutdown(PATIENCE).await));

    // A closed `Locks` has no thread that could listen.
    locks.drain_on_signal()?.await;
    Ok(())
}

#[zk_lock(path = "/jobs/report", once_per = "1s", timeout = "1m", locks = locks)]
async fn report(locks: Locks) -> Result<(), Error> {
    say("started");
    // This blocks the runtime's only thread.
    while locks.health().is_ready() {
        std::thread::sleep(Duration::from_millis(10));
    }

    say(&locks.health().to_string());
    assert_eq!(tokio::task::spawn_blocking(hear).await.unwrap().unwrap(), "finish");
    say("finished");
    Ok(())
}
