//! Builds the error for a request that the server refused.

use zookeeper_client as zk;

use crate::{
    path::LockPath,
    store::zookeeper::{
        errors::{AttemptError, refused},
        session::Session,
    },
};

/// Builds the error for a refused request in the directory of `path`.
pub(crate) fn refusal(session: &Session, path: &LockPath, right: &str, error: zk::Error) -> AttemptError {
    refused(Some(path), right, &format!("{}{path}", session.config.address.chroot()), error).into()
}
