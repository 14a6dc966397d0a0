//! Classifies the errors of the client library, and turns refusals into errors for the caller.

use zookeeper_client as zk;

use super::config::Config;
use crate::{
    background::clock::Tick,
    error::{Error, Topic},
    kind::mixed_fairness,
    path::LockPath,
    typed::auth_name,
};

/// What an error of the client library implies about the request that caused it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorClass {
    /// The server received the request and did not apply it.
    Refusal,
    /// The request may or may not have been applied, because the reply was lost or is unreadable.
    Unknown,
    /// The session has ended, and its ephemeral nodes are gone.
    SessionOver,
}

/// Classifies an error of the client library. Any error that is not a known refusal counts as
/// unknown, because a lost reply has many forms, such as `ConnectionLoss` and `Custom` (a broken or
/// silent connection).
///
/// In zookeeper-client 0.11.3, `serve_session` creates both errors.
/// `store/zookeeper/tests/lost_messages.rs` loses requests and replies.
pub(crate) fn kind(error: &zk::Error) -> ErrorClass {
    match error {
        zk::Error::SessionExpired | zk::Error::AuthFailed | zk::Error::ClientClosed => {
            ErrorClass::SessionOver
        }
        zk::Error::NoNode
        | zk::Error::NoAuth
        | zk::Error::BadVersion
        | zk::Error::BadArguments(_)
        | zk::Error::NoChildrenForEphemerals
        | zk::Error::NodeExists
        | zk::Error::NotEmpty
        | zk::Error::InvalidAcl
        | zk::Error::NotReadOnly
        | zk::Error::NoWatcher
        | zk::Error::QuotaExceeded
        | zk::Error::Throttled
        | zk::Error::MarshallingError
        | zk::Error::Unimplemented
        | zk::Error::ReconfigDisabled => ErrorClass::Refusal,
        // This includes `SessionMoved`. The server did not apply such a request, but we must retry
        // it as if the reply had been lost.
        _ => ErrorClass::Unknown,
    }
}

/// Returns whether the server refused a request, and would refuse it again. A server that throttles
/// refuses only while it is overloaded.
pub(crate) fn is_lasting_refusal(error: &zk::Error) -> bool {
    kind(error) == ErrorClass::Refusal && *error != zk::Error::Throttled
}

/// Returns whether `error` is an [`Error::Unavailable`] whose source is `cause`.
pub(crate) fn is_caused_by(error: &Error, cause: &zk::Error) -> bool {
    matches!(error, Error::Unavailable { source: Some(source), .. } if source.inner().downcast_ref() == Some(cause))
}

/// The reason why an attempt to acquire a lock stopped.
#[derive(Debug)]
pub(crate) enum AttemptError {
    /// The session has ended. The call starts again on the next session.
    SessionOver,
    /// An error to return to the caller.
    Failed(Error),
}

impl From<Error> for AttemptError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Builds the caller's error for a request on `node` that the server refused. `right` names the ACL
/// permission that the request needs.
pub(crate) fn refused(path: Option<&LockPath>, right: &str, node: &str, error: zk::Error) -> Error {
    match error {
        zk::Error::NoAuth => Error::refused(path.cloned(), format!(
                "the {right} permission on node \"{node}\" is missing; check whether the login ({}, SASL \
                 or a client certificate) is missing, wrong or outdated, or grant it the permission",
                auth_name()
            )),
        zk::Error::InvalidAcl => Error::refused(path.cloned(), format!(
                "ZooKeeper rejected the ACL for node \"{node}\"; `Acl::Creator` and acl=creator need credentials, \
                 so set them with {}, or use a SASL login or a client certificate that the servers verify",
                auth_name()
            )).about(Topic::Acl),
        zk::Error::NoChildrenForEphemerals => match path {
            Some(path) => mixed_fairness(path.clone(), format!("\"{node}\" or a node above it is held as a lock with `fair = false`")),
            None => Error::config(format!(
                "\"{node}\" is an ephemeral node and cannot have children; use another chroot"
            )),
        },
        zk::Error::BadArguments(reason) => match path {
            Some(path) => {
                Error::invalid_path(path.to_string(), None, (*reason).to_string())
            }
            None => Error::config(format!("\"{node}\": {reason}")),
        },
        zk::Error::Unimplemented => Error::backend(
            path.cloned(),
            format!(
                "the server does not support a request for \"{node}\"; zklock needs ZooKeeper 3.6 or newer"
            ),
        ),
        error => Error::backend(path.cloned(), error),
    }
}

/// Builds the error for a request that belongs to no lock, and was either refused or not answered.
pub(crate) fn request_failed(config: &Config, right: &str, node: &str, error: zk::Error) -> Error {
    if is_lasting_refusal(&error) {
        refused(None, right, node, error)
    } else {
        config.unavailable(Some(error))
    }
}

/// Sets `waited` in an [`Error::Unavailable`] to the time since `started`. Other errors are
/// returned unchanged.
pub(crate) fn after(started: Tick, error: Error) -> Error {
    match error {
        Error::Unavailable { servers, source, .. } => Error::unavailable(servers, started.elapsed(), source),
        error => error,
    }
}

/// Returns the node above `path`, which is `/` for the root and its children.
pub(crate) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map(|(parent, _)| parent).filter(|parent| !parent.is_empty()).unwrap_or("/")
}

/// Builds the error for a release whose request to delete `node` was refused.
pub(crate) fn undeletable(node: &str, error: zk::Error) -> Error {
    refused(None, "DELETE", parent(node), error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ambiguous_error_has_an_unknown_outcome() {
        assert_eq!(kind(&zk::Error::ConnectionLoss), ErrorClass::Unknown);
        assert_eq!(kind(&zk::Error::Timeout), ErrorClass::Unknown);
        assert_eq!(kind(&zk::Error::SessionMoved), ErrorClass::Unknown);
        assert_eq!(kind(&zk::Error::RuntimeInconsistent), ErrorClass::Unknown);
        assert_eq!(kind(&zk::Error::UnexpectedErrorCode(-4)), ErrorClass::Unknown);
        assert_eq!(kind(&zk::Error::NoNode), ErrorClass::Refusal);
        assert_eq!(kind(&zk::Error::SessionExpired), ErrorClass::SessionOver);
    }

    #[test]
    fn the_missing_permission_is_named() {
        let path = LockPath::new("/orders/42").unwrap();
        let message = refused(Some(&path), "CREATE", "/shop/orders", zk::Error::NoAuth).to_string();
        assert!(
            message.contains("CREATE") && message.contains("/shop/orders") && message.contains("/orders/42")
        );
    }
}
