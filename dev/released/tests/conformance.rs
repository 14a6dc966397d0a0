//! A macro that the `additions` targets share.

/// Runs cases of the released conformance suite on ZooKeeper.
macro_rules! on_zookeeper {
    ($module:ident: $($case:ident)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $case() -> zklock_fixtures::Outcome {
            $module::$case(zklock_fixtures::World::zookeeper().await?).await
        }
    )*};
}
