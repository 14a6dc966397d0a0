//! Finds out whether a service could take a lock, without changing any node.

use uuid::Uuid;
use zookeeper_client as zk;

use super::{
    config::Config,
    errors::{is_lasting_refusal, parent, refused},
    session::{ensemble, marker},
};
use crate::error::Error;

/// Returns the error that a service would get from connecting, or from locking a path directly below
/// the chroot. `root` must have no chroot.
pub(super) async fn lock(root: &zk::Client, config: &Config) -> Result<(), Error> {
    let chroot = config.address.chroot();
    // A missing id is no obstacle, because a service that may create a lock below the chroot may also
    // create the id there.
    ensemble::find(root, config).await?;
    let node = format!("{chroot}/_c_dry_run_{}", Uuid::new_v4());
    let mut multi = root.new_multi_writer();
    // The last operation always fails, so the server applies none of them.
    multi
        .add_create(&node, &[], &zk::CreateMode::Ephemeral.with_acls(config.acl.acls()))
        .and_then(|()| multi.add_delete(&node, None))
        .and_then(|()| multi.add_check_version(&node, -1))
        .map_err(|error| Error::backend(None, error))?;
    let (permission, error) = match multi.commit().await {
        Ok(_) | Err(zk::MultiWriteError::OperationFailed { index: 2, .. }) => return Ok(()),
        Err(zk::MultiWriteError::OperationFailed { index: 1, source }) => ("DELETE", source),
        Err(error) => ("CREATE", error.into()),
    };
    Err(match error {
        zk::Error::UnexpectedErrorCode(marker::EPHEMERAL_ON_LOCAL_SESSION) => marker::local_sessions(),
        error if is_lasting_refusal(&error) => refused(None, permission, parent(&node), error),
        error => config.unavailable(Some(error)),
    })
}
