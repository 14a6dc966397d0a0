use std::env;

use zklock_fixtures::{
    child::{ROLE, hear, say},
    size,
};

use crate::{
    contention::{self, Bank},
    support::Outcome,
    versions::{CountUnder, Service, new, old},
};

// The environment variables that configure a child process.
pub(crate) const LOCKS: &str = "ZKLOCK_TEST_CHILD_LOCKS";
pub(crate) const DATABASE: &str = "ZKLOCK_TEST_CHILD_DATABASE";
pub(crate) const TASK: &str = "ZKLOCK_TEST_CHILD_TASK";

/// Returns how many times each child increments the counter.
pub(crate) fn rounds() -> usize {
    size(20, 50)
}

#[test]
#[ignore = "the entry point of a child process"]
fn child() -> Outcome {
    let role = env::var(ROLE)?;
    let is_postgres = env::var(DATABASE)?.starts_with("postgres");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    match (role.as_str(), is_postgres) {
        ("old", true) => runtime.block_on(work::<old::OnPostgres>()),
        ("old", false) => runtime.block_on(work::<old::OnMariaDb>()),
        ("new", true) => runtime.block_on(work::<new::OnPostgres>()),
        ("new", false) => runtime.block_on(work::<new::OnMariaDb>()),
        _ => Err(format!("unknown version {role:?}").into()),
    }
}

async fn work<B: Bank>() -> Outcome {
    match env::var(TASK)?.as_str() {
        "deposits" => contention::call::<B>(&env::var(DATABASE)?, &contention::DEPOSITS).await,
        "transfers" => contention::call::<B>(&env::var(DATABASE)?, &contention::TRANSFERS).await,
        "lists" => contention::call::<B>(&env::var(DATABASE)?, &contention::LISTS).await,
        _ => count::<B>().await,
    }
}

async fn count<S: Service>() -> Outcome {
    let locks = env::var(LOCKS)?;
    let service = S::open(&locks, &env::var(DATABASE)?, 2).await?;
    let under = match env::var(TASK)?.as_str() {
        "fair lock and fence" => CountUnder::FairLockAndFence,
        "fair lock" => CountUnder::FairLock,
        _ => CountUnder::UnfairLock,
    };
    say("ready");
    hear()?;
    let mut left = rounds();
    while left > 0 {
        match service.count(under, "all").await {
            Ok(()) => {
                left -= 1;
                say("finished a call");
            }
            // In-memory locks do not exclude other processes, so the fence sometimes refuses a call.
            Err(refused) if locks == "memory:" && refused.is_retryable && refused.kind == "fenced" => {}
            Err(refused) => return Err(refused.into()),
        }
    }
    service.close().await;
    say("finished all calls");
    Ok(())
}
