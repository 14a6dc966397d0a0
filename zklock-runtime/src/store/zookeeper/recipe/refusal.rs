use zookeeper_client as zk;

use crate::{
    path::LockPath,
    store::zookeeper::{
        answer::{Setback, refused},
        session::Session,
    },
};

/// The error for a refused request in the directory of `path`.
pub(super) fn refusal(session: &Session, path: &LockPath, right: &str, error: zk::Error) -> Setback {
    refused(Some(path), right, &format!("{}{path}", session.config.address.chroot()), error).into()
}
