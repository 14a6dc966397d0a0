use std::env;

use crate::{
    child::{Child, ROLE, hear, say},
    scene::{Scene, take},
    support::{Outcome, SOON, patient},
};

const URL: &str = "ZKLOCK_TEST_CHILD_URL";

/// Starts a process that takes a lock of this kind and says "holds", with the resume token if there is one.
pub(crate) fn holder(scene: &Scene, kind: &str) -> Outcome<Child> {
    Child::start(kind, &[(URL, &scene.chroot.url())])
}

/// The entry of that process; by itself it is no test.
#[tokio::test]
async fn child() -> Outcome {
    let Ok(kind) = env::var(ROLE) else { return Ok(()) };
    let locks = patient(&env::var(URL)?).session_timeout(SOON).connect().await?;
    let guard = take(&locks, &kind).await?;
    say(&format!("holds {}", guard.resume_token().map(|token| token.to_string()).unwrap_or_default()));
    hear()?;
    Ok(())
}
