//! Obtains the id and time of a transaction, using a node that exists only within that transaction.
//!
//! In a multi, a create returns neither value (ZOOKEEPER-4026), but a data write returns both.

use zookeeper_client as zk;

use crate::{path::LockPath, store::zookeeper::session::Session};

pub(crate) fn add(
    writer: &mut zk::MultiWriter<'_>,
    session: &Session,
    path: &LockPath,
) -> Result<(), zk::Error> {
    let node = format!("{path}/_c_probe");
    writer.add_create(&node, b"", &zk::CreateMode::Persistent.with_acls(session.config.acl.acls()))?;
    writer.add_set_data(&node, b"", None)?;
    writer.add_delete(&node, None)
}

/// Reads the result of a probe that was added last. Its `mzxid` and `mtime` are the transaction's
/// id and time.
pub(crate) fn read(results: &[zk::MultiWriteResult]) -> Result<zk::Stat, zk::Error> {
    match results {
        [.., zk::MultiWriteResult::SetData { stat }, _] => Ok(*stat),
        _ => Err(zk::Error::RuntimeInconsistent),
    }
}
