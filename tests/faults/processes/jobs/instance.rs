//! The child process, which calls the job when its parent says so.
//!
//! The parent sends `call PATH PERIOD ATTEMPTS`, `finish` to let a running body succeed, and `shutdown`.
//! The child sends `started`, `succeeded` and the result of each call, all preceded by the time.

use std::{env, io, thread, time::Duration};

use tokio::sync::mpsc::{self, UnboundedReceiver};
use zklock::{Error, Guard, Locks, OncePerJob};
use zklock_fixtures::{Outcome, PATIENCE, child::say, process::URL};

use super::history::now;

const SESSION_TIMEOUT: Duration = Duration::from_secs(6);

pub(crate) async fn child() -> Outcome {
    let locks =
        Locks::builder(&env::var(URL)?).session_timeout(SESSION_TIMEOUT).connect_timeout(PATIENCE).await?;
    let (sender, mut lines) = mpsc::unbounded_channel();
    thread::spawn(move || io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    say("ready");
    while let Some(line) = lines.recv().await {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["call", path, period, attempts] => {
                let job =
                    locks.mutex(path).timeout(PATIENCE).once_per(Duration::from_millis(period.parse()?));
                call(job.attempts(attempts.parse()?), &mut lines).await;
            }
            ["shutdown"] => {
                assert!(locks.shutdown(PATIENCE).await);
                break;
            }
            // The body that should finish has been stopped meanwhile.
            _ => assert_eq!(line, "finish"),
        }
    }
    Ok(())
}

async fn call(job: OncePerJob, lines: &mut UnboundedReceiver<String>) {
    let body = async |_: &Guard| {
        report("started");
        assert_eq!(lines.recv().await.as_deref(), Some("finish"));
        report("succeeded");
        Ok::<_, Error>(())
    };
    report(match job.run(body).await {
        Ok(true) => "ran",
        Ok(false) => "skipped",
        Err(Error::JobFailed { interrupted: true, .. }) => "interrupted",
        Err(error) => error.kind(),
    });
}

fn report(event: &str) {
    say(&format!("{} {event}", now()));
}
