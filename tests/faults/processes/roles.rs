use std::env;

use zklock_fixtures::{
    Outcome,
    child::{ROLE, hear, say},
    counting,
    process::{MODE, Process},
    soon,
};

use crate::{forms, hoard, jobs, leading, once};

#[test]
#[ignore = "the entry point of a child process"]
fn child() -> Outcome {
    let Ok(role) = env::var(ROLE) else { return Ok(()) };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        match role.as_str() {
            "count" => counting::child().await,
            "hoard" => hoard::child().await,
            "hold" => hold().await,
            "job" => jobs::child().await,
            "lead" => leading::child().await,
            "payout" => jobs::transactional::child().await,
            "schedule" => jobs::scheduled::child().await,
            "forms" => forms::child().await,
            "write" => write().await,
            once::mariadb::ROLE => once::mariadb::killed::child().await,
            once::postgres::ROLE => once::postgres::killed::child().await,
            once::sqlite::ROLE => once::sqlite::killed::child().await,
            role => Err(format!("{role:?} is no role").into()),
        }
    })
}

async fn hold() -> Outcome {
    let process = Process::of_child().await?;
    let mode = env::var(MODE)?;
    let path = format!("/held/{mode}");
    let lock = match mode.as_str() {
        "permit" => process.locks.semaphore(path, 2),
        _ => process.locks.mutex(path).fair(mode == "fair"),
    };
    let guard = soon("the lock", lock.timeout(None).acquire()).await?;
    say("held");
    hear()?;
    // The process stays alive and keeps its guard, so only `close` can free the lock.
    process.locks.close().await;
    say("closed");
    hear()?;
    drop(guard);
    Ok(())
}

async fn write() -> Outcome {
    let process = Process::of_child().await?;
    let result = match env::var(MODE)?.as_str() {
        "fenced" => process.write_and_wait("the stopped one").await,
        _ => process.write_and_wait_unfenced("the stopped one").await,
    };
    say(&match result {
        Ok(()) => "committed".to_owned(),
        Err(problem) => format!("refused {problem:?}"),
    });
    // Later calls must work again once the process has a new session.
    soon("a later call", process.write("later")).await?;
    say("wrote later");
    process.locks.close().await;
    Ok(())
}
