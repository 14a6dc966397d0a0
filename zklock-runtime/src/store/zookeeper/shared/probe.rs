//! Obtains the zxid and the server's time for a multi request. To do so, the request creates a
//! temporary node, writes to it and deletes it again.
//!
//! On ZooKeeper 3.8.0, a create in a multi returns neither value (ZOOKEEPER-4026), but a data write
//! returns both. Version 3.9.3 no longer has that fault in `MultiOperationRecord.deserialize`.

use zookeeper_client as zk;

use crate::{path::LockPath, store::zookeeper::session::Session};

pub(crate) fn add(
    writer: &mut zk::MultiWriter<'_>,
    session: &Session,
    path: &LockPath,
) -> Result<(), zk::Error> {
    let node = format!("{path}/_c_probe");
    writer.add_create(&node, b"", &zk::CreateMode::Persistent.with_acls(session.acl.acls()))?;
    writer.add_set_data(&node, b"", None)?;
    writer.add_delete(&node, None)
}

/// Returns the metadata of the temporary node that `add` appended to a multi request. Its `mzxid`
/// and `mtime` are the zxid and the server's time of that request.
pub(crate) fn read(results: &[zk::MultiWriteResult]) -> Result<zk::Stat, zk::Error> {
    match results {
        [.., zk::MultiWriteResult::SetData { stat }, _] => Ok(*stat),
        _ => Err(zk::Error::RuntimeInconsistent),
    }
}
