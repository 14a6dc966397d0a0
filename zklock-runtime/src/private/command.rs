//! The functions that the `zklock` command uses.

pub use crate::api::admin::liveness::paths_with_live_holders;
#[cfg(any(feature = "postgres", feature = "mysql"))]
pub use crate::store::sql::tls::malformed_tls_file;
#[cfg(feature = "sqlite")]
pub use crate::store::sqlite_access::{check_sqlite_reader, sqlite_wal_files};

/// Returns `url` in the form that the stores pass to sqlx, for the connections that the command opens
/// itself.
pub fn normalize_address(url: &str) -> String {
    crate::Locks::builder(url).normalized_url()
}

/// Reads the ids of a ZooKeeper store without creating one, for the checks of `zklock doctor`.
#[cfg(feature = "zookeeper")]
pub async fn zookeeper_ids(builder: &crate::LocksBuilder) -> Result<Vec<crate::Ensemble>, crate::Error> {
    crate::store::zookeeper::ZooKeeperAdmin(builder.zookeeper_config()?).ids().await
}

/// Checks that a lock could be taken on ZooKeeper, without changing any node. Returns `Ok` with the
/// refusal if that works only for some paths.
#[cfg(feature = "zookeeper")]
pub async fn zookeeper_dry_run(builder: &crate::LocksBuilder) -> Result<Option<crate::Error>, crate::Error> {
    crate::store::zookeeper::ZooKeeperAdmin(builder.zookeeper_config()?).dry_run().await
}

/// Describes how the ACLs below a ZooKeeper chroot differ from that of the chroot.
#[cfg(feature = "zookeeper")]
pub async fn zookeeper_acl_differences(builder: &crate::LocksBuilder) -> Result<Vec<String>, crate::Error> {
    crate::store::zookeeper::ZooKeeperAdmin(builder.zookeeper_config()?).acl_differences().await
}
