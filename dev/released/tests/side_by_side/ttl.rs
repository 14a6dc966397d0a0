//! A lock with a TTL that one version has detached can be resumed by the other.

use tokio::time::timeout;

use crate::support::{Outcome, SOON, chroot, until_answered};

macro_rules! is_resumed {
    ($first:ident, $second:ident) => {
        timeout(SOON, async {
            let chroot = chroot().await?;
            let first = $first::Locks::builder(&chroot.url()).default_timeout(None).connect().await?;
            let second = $second::Locks::builder(&chroot.url()).default_timeout(None).connect().await?;
            let guard = first.mutex("/ttl").ttl(10 * SOON).acquire().await?;
            let before = guard.fencing_token().to_string();
            let resume_token = guard.detach().await?.to_string();
            first.close().await;

            assert!(
                until_answered(|| second.mutex("/ttl").try_acquire()).await?.is_none(),
                "a detached lock is still held"
            );
            let guard = second.resume(&resume_token.parse()?).acquire().await?;
            assert!(before < guard.fencing_token().to_string());
            guard.release().await?;
            second.mutex("/ttl").acquire().await?.release().await?;
            second.close().await;
            Outcome::Ok(())
        })
    };
}

#[tokio::test]
async fn a_detached_lock_is_resumed_by_the_other_version() -> Outcome {
    is_resumed!(old_zklock, zklock).await??;
    is_resumed!(zklock, old_zklock).await?
}
