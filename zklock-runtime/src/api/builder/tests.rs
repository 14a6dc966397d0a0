//! Tests of how the builder handles invalid URLs and extreme durations.

use super::*;

async fn refusal(url: &str) -> String {
    match Locks::connect(url).await {
        Err(Error::Config { reason, .. }) => reason,
        other => panic!("{url}: {other:?}"),
    }
}

#[cfg(feature = "zookeeper")]
#[tokio::test]
async fn g01_a_mistyped_address_is_refused_before_anything_is_locked() {
    for url in [
        "zk://a.invalid/shop,b.invalid/shop",
        "zk://a.invalid/shop?session_timeout=10s",
        "zk://a.invalid/shop ",
    ] {
        let reason = refusal(url).await;
        assert!(
            reason.contains("is not a ZooKeeper address") && reason.contains("write \"zk://a.invalid"),
            "{reason}"
        );
    }
    let reason = refusal("zookeeper://a.invalid/shop").await;
    assert!(reason.ends_with("write \"zk://a.invalid/shop\""), "{reason}");
    assert!(refusal("shop").await.contains("\"memory:\""));
}

#[tokio::test]
async fn no_error_message_contains_a_password() {
    for url in [
        "zk://me:secret@a.invalid/shop",
        "zk://me:sec/secret@a.invalid",
        "zookeeper://me:secret@a.invalid",
        "me:secret@a.invalid/shop",
        "zk://a.invalid/shop?password=secret",
    ] {
        let text = format!("{} {:?}", refusal(url).await, Locks::builder(url));
        assert!(!text.contains("secret"), "{text}");
    }
}

/// Users pass very large durations to mean "no limit", so no duration may cause an overflow.
#[tokio::test]
async fn every_duration_is_taken_or_refused() {
    #[cfg(all(feature = "zookeeper", feature = "_all-tests"))]
    let server = zklock_testkit::ZooKeeper::shared().await.unwrap().chroot("durations").await.unwrap().url();
    #[cfg(not(all(feature = "zookeeper", feature = "_all-tests")))]
    let server = "memory:".to_owned();
    for url in ["memory:", &server] {
        for long in
            [Duration::MAX, Duration::MAX / 2, Duration::from_nanos(u64::MAX), Duration::from_hours(24 * 365)]
        {
            let builder = Locks::builder(url).default_timeout(long).default_wait(long).grace(long);
            #[cfg(feature = "zookeeper")]
            let builder = builder.session_timeout(long).connect_timeout(long).outage_wait(long);
            let locks = builder.connect().await.unwrap();
            for fair in [true, false] {
                let path = if fair { "/fair" } else { "/unfair" };
                let guard = locks.mutex(path).fair(fair).acquire().await.unwrap();
                let next = tokio::spawn(locks.mutex(path).fair(fair).timeout(long).wait(long).acquire());
                guard.extend(long).unwrap();
                assert!(!locks.inspect(path).await.unwrap().is_empty());
                assert_eq!(locks.snapshot().held.len(), 1);
                guard.run(async {}).await.unwrap();
                guard.release().await.unwrap();
                next.await.unwrap().unwrap().release().await.unwrap();
            }
            // A short timeout still fires, which shows that the large durations did not crash
            // the timer thread.
            let brief = locks.mutex("/brief").timeout(Duration::from_nanos(1)).acquire().await.unwrap();
            assert_eq!(brief.lost().await, crate::error::LostReason::Overrun);
            drop(brief);
            locks.close().await;
        }
    }
}
