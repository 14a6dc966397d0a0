use std::env;

use zklock_fixtures::{
    Outcome, SOON,
    child::{Child, ROLE, hear, say},
    patient,
};

use crate::zookeeper::scene::{Scene, take};

const URL: &str = "ZKLOCK_TEST_CHILD_URL";

/// Starts a process that takes a lock of this kind. It then prints "holds", followed by the resume
/// token if the lock has one.
pub(crate) fn holder(scene: &Scene, kind: &str) -> Outcome<Child> {
    Child::start(kind, &[(URL, &scene.chroot.url())])
}

/// The entry point of the process that [`holder`] starts.
#[tokio::test]
#[ignore = "the entry point of a child process"]
async fn child() -> Outcome {
    let Ok(kind) = env::var(ROLE) else { return Ok(()) };
    let locks = patient(&env::var(URL)?).session_timeout(SOON).connect_timeout(SOON).connect().await?;
    let guard = take(&locks, &kind).await?;
    say(&format!("holds {}", guard.resume_token().map(|token| token.to_string()).unwrap_or_default()));
    hear()?;
    Ok(())
}
