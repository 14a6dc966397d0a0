//! The fast path for a batch of one write.

use std::sync::Arc;

use zookeeper_client as zk;

use super::write::{Created, Failure, Step, Way, Write, Written};
use crate::store::zookeeper::config::Acl;

/// Sends a batch that consists of one simple write, which is the common case under light load.
/// Returns `None` if the write is too complex, so that the caller must build a `Plan` for it.
/// `client` is `None` once the session has ended.
pub(super) async fn ask(
    client: Option<Arc<zk::Client>>,
    acl: Acl,
    write: &Write,
) -> Option<Result<Written, Failure>> {
    let Some(client) = client else {
        return Some(Err(too_late()));
    };
    let acls = acl.acls();
    match write {
        Write::Contender { directory, prefix, tag, way: Way::Joins } => {
            Some(join(&client, directory, prefix, tag, acls).await)
        }
        Write::Unfair { path, tag, unlike } if *unlike != Some(0) => {
            let created = client.create(path, tag, &zk::CreateMode::Ephemeral.with_acls(acls)).await;
            let created = created.map(|(stat, _)| Created { czxid: stat.czxid, slot: 0, version: 0 });
            Some(created.map(Written::Unfair).map_err(|error| failed(Step::Node, error)))
        }
        Write::Delete { path, version, .. } => {
            let deleted = client.delete(path, *version).await;
            Some(deleted.map(|()| Written::Gone).map_err(|error| failed(Step::Node, error)))
        }
        Write::Contender { .. } | Write::Unfair { .. } | Write::DeleteLast { .. } => None,
    }
}

/// Creates a queue node, and writes empty data to its directory in the same multi. The reply to
/// that data write contains the zxid and the number of children.
async fn join(
    client: &zk::Client,
    directory: &str,
    prefix: &str,
    tag: &[u8],
    acls: zk::Acls<'_>,
) -> Result<Written, Failure> {
    let mut writer = client.new_multi_writer();
    let options = zk::CreateMode::EphemeralSequential.with_acls(acls);
    writer.add_create(prefix, tag, &options).map_err(|error| failed(Step::Node, error))?;
    writer.add_set_data(directory, b"", None).map_err(|error| failed(Step::Count, error))?;
    let results = writer.commit().await.map_err(|error| match error {
        zk::MultiWriteError::OperationFailed { index: 1, source } => failed(Step::Count, source),
        zk::MultiWriteError::OperationFailed { source, .. }
        | zk::MultiWriteError::RequestFailed { source } => failed(Step::Node, source),
    })?;
    // If the results do not match the request, report an unknown outcome, so that the caller
    // searches for its node.
    joined(results).ok_or_else(|| failed(Step::Node, zk::Error::RuntimeInconsistent))
}

pub(super) fn joined(results: Vec<zk::MultiWriteResult>) -> Option<Written> {
    let mut results = results.into_iter();
    match (results.next(), results.next(), results.next()) {
        (
            Some(zk::MultiWriteResult::Create { path, .. }),
            Some(zk::MultiWriteResult::SetData { stat }),
            None,
        ) => Some(Written::Contender {
            path,
            created: Created { czxid: stat.mzxid, slot: 0, version: 0 },
            directory: stat.czxid,
            children: Some(stat.num_children),
        }),
        _ => None,
    }
}

/// Returns the failure for a write on a session that has ended.
pub(super) fn too_late() -> Failure {
    failed(Step::Node, zk::Error::SessionExpired)
}

fn failed(step: Step, error: zk::Error) -> Failure {
    Failure { step, error, slot: 0 }
}
