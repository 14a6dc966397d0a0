use std::env;

use crate::{
    child::{ROLE, hear, say},
    contention::{self, Bank},
    support::Outcome,
    versions::{CountUnder, Service, new, v6e8f078, v16cb9a2, v16f22fa, v345a5cc, v5800c38, v8911db0},
};

// The environment variables that configure a child process.
pub(crate) const LOCKS: &str = "ZKLOCK_TEST_CHILD_LOCKS";
pub(crate) const DATABASE: &str = "ZKLOCK_TEST_CHILD_DATABASE";
pub(crate) const TASK: &str = "ZKLOCK_TEST_CHILD_TASK";

/// Returns how many times each child increments the counter.
pub(crate) fn rounds() -> usize {
    crate::size::size(20, 50)
}

#[test]
#[ignore = "the entry point of a child process"]
fn child() -> Outcome {
    let role = env::var(ROLE)?;
    let is_postgres = env::var(DATABASE)?.starts_with("postgres");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        match (role.as_str(), is_postgres) {
            ("6e8f078", true) => count::<v6e8f078::OnPostgres>().await,
            ("6e8f078", false) => count::<v6e8f078::OnMariaDb>().await,
            ("5800c38", true) => work::<v5800c38::OnPostgres>().await,
            ("5800c38", false) => work::<v5800c38::OnMariaDb>().await,
            ("16cb9a2", true) => work::<v16cb9a2::OnPostgres>().await,
            ("16cb9a2", false) => work::<v16cb9a2::OnMariaDb>().await,
            ("16f22fa", true) => work::<v16f22fa::OnPostgres>().await,
            ("16f22fa", false) => work::<v16f22fa::OnMariaDb>().await,
            ("8911db0", true) => work::<v8911db0::OnPostgres>().await,
            ("8911db0", false) => work::<v8911db0::OnMariaDb>().await,
            ("345a5cc", true) => work::<v345a5cc::OnPostgres>().await,
            ("345a5cc", false) => work::<v345a5cc::OnMariaDb>().await,
            ("new", true) => work::<new::OnPostgres>().await,
            ("new", false) => work::<new::OnMariaDb>().await,
            _ => Err(format!("unknown version {role:?}").into()),
        }
    })
}

/// Runs the child's task with a version that can lock a list of paths.
async fn work<B: Bank>() -> Outcome {
    match env::var(TASK)?.as_str() {
        "deposits" => contention::call::<B>(&env::var(DATABASE)?, &contention::DEPOSITS).await,
        "transfers" => contention::call::<B>(&env::var(DATABASE)?, &contention::TRANSFERS).await,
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
            Ok(()) => left -= 1,
            // In-memory locks do not exclude other processes, so the fence sometimes refuses a call.
            Err(refused) if locks == "memory:" && refused.is_retryable && refused.kind == "fenced" => {}
            Err(refused) => return Err(refused.into()),
        }
    }
    service.close().await;
    say("done");
    Ok(())
}
