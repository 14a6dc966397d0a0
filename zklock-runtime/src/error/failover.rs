//! Recognizes the errors that a statement of a body gets from a failover, or from the restart of a proxy.
//!
//! Each function examines one error and not its sources. It looks for the errors inside a `sqlx::Error`, because
//! a wrapper such as thiserror's `transparent` hides that type.

use std::{error::Error as StdError, io};

/// Returns whether `error` can be the result of a connection that has ended.
///
/// An I/O error may belong to any connection, so the caller must know that the transaction's own one has failed.
/// `TimedOut` does not count, because that is more likely to come from a request to another service.
pub(super) fn is_disconnect(error: &(dyn StdError + 'static)) -> bool {
    use io::ErrorKind::{
        BrokenPipe, ConnectionAborted, ConnectionReset, HostUnreachable, NetworkUnreachable, NotConnected,
        UnexpectedEof,
    };

    if let Some(error) = error.downcast_ref::<io::Error>() {
        let is_closed = matches!(
            error.kind(),
            BrokenPipe | ConnectionAborted | ConnectionReset | NotConnected | UnexpectedEof
        );
        return is_closed || matches!(error.kind(), HostUnreachable | NetworkUnreachable);
    }

    // Class 08 is a connection failure, which PgBouncer and a stopping MySQL server report. 57P01 and 57P02 mean
    // that PostgreSQL is stopping or has crashed, and 70100 that MariaDB or MySQL has killed the connection.
    #[cfg(feature = "sqlx")]
    if let Some(code) = reply(error).and_then(sqlx::error::DatabaseError::code) {
        return code.starts_with("08") || matches!(&*code, "57P01" | "57P02" | "70100");
    }
    false
}

/// Returns whether `error` says that a MariaDB or MySQL server has stopped being a primary. PostgreSQL closes its
/// connections in that case.
pub(super) fn is_demotion(error: &(dyn StdError + 'static)) -> bool {
    #[cfg(feature = "mysql")]
    if let Some(reply) =
        reply(error).and_then(|reply| reply.try_downcast_ref::<sqlx::mysql::MySqlDatabaseError>())
    {
        return match reply.number() {
            // The message of this error names the option that prevents the statement, which can be another one.
            1290 => ["read-only", "read_only"].iter().any(|option| reply.message().contains(option)),
            // A Galera node is not ready, the server is in read-only mode, or Group Replication is switching over.
            1047 | 1836 | 3098 | 3100 | 4094 => true,
            _ => false,
        };
    }
    #[cfg(not(feature = "mysql"))]
    let _ = error;
    false
}

#[cfg(feature = "sqlx")]
fn reply<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a (dyn sqlx::error::DatabaseError + 'static)> {
    Some(&**error.downcast_ref::<Box<dyn sqlx::error::DatabaseError>>()?)
}
