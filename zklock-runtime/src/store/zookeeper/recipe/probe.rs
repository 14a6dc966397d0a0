//! Asks for the id and the time of a transaction, with a node that exists only within it.
//!
//! A create inside a multi tells neither (ZOOKEEPER-4026). A write does.

use zookeeper_client as zk;

use crate::{path::LockPath, store::zookeeper::session::Session};

pub(super) fn add(
    writer: &mut zk::MultiWriter<'_>,
    session: &Session,
    path: &LockPath,
) -> Result<(), zk::Error> {
    let node = format!("{path}/_c_probe");
    writer.add_create(&node, b"", &zk::CreateMode::Persistent.with_acls(session.config.acl.acls()))?;
    writer.add_set_data(&node, b"", None)?;
    writer.add_delete(&node, None)
}

/// The result of a probe that was added last: `mzxid` and `mtime` are those of the transaction.
pub(super) fn read(results: &[zk::MultiWriteResult]) -> Result<zk::Stat, zk::Error> {
    match results {
        [.., zk::MultiWriteResult::SetData { stat }, _] => Ok(*stat),
        _ => Err(zk::Error::RuntimeInconsistent),
    }
}
