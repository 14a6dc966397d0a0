//! Finds the SQLSTATE of an error of diesel or diesel-async.

use diesel::result::{DatabaseErrorInformation, DatabaseErrorKind, Error};

use super::code::pg;

/// The beginnings of PostgreSQL's English messages, for the codes that zklock acts on.
const MESSAGES: [(&str, &str); 11] = [
    ("deadlock detected", pg::DEADLOCK),
    ("could not obtain lock on", pg::LOCK_NOT_AVAILABLE),
    ("canceling statement due to lock timeout", pg::LOCK_NOT_AVAILABLE),
    ("canceling statement due to user request", pg::QUERY_CANCELED),
    ("canceling statement due to statement timeout", pg::QUERY_CANCELED),
    ("LOCK TABLE can only be used in transaction blocks", pg::NO_ACTIVE_TRANSACTION),
    ("ROLLBACK TO SAVEPOINT can only be used in transaction blocks", pg::NO_ACTIVE_TRANSACTION),
    ("savepoint \"zklock_", pg::UNKNOWN_SAVEPOINT),
    ("permission denied for", pg::INSUFFICIENT_PRIVILEGE),
    ("invalid byte sequence for encoding", pg::UNENCODABLE[0]),
    ("character with byte sequence", pg::UNENCODABLE[1]),
];

/// Returns the server's error code, if it is known.
pub(crate) fn sqlstate(error: &Error) -> Option<String> {
    let Error::DatabaseError(kind, reply) = error else { return None };
    if let Some(code) = reply.sqlstate() {
        return Some(code.to_string());
    }
    infer(*kind, reply.message()).map(str::to_owned)
}

/// Supplies the method that diesel 2.3 lacks. From version 2.4 on, the trait object's own method takes precedence.
#[allow(dead_code, reason = "only a build with diesel 2.3 uses this trait")]
trait WithoutSqlstate {
    fn sqlstate(&self) -> Option<&str> {
        None
    }
}

impl WithoutSqlstate for dyn DatabaseErrorInformation + Send + Sync {}

/// Returns the code of an error of diesel behind a wrapper that hides its type, such as thiserror's `transparent`.
///
/// diesel's error has no source, so only the wrapper's text can reveal it. The `Debug` output must contain
/// diesel's variant around the whole message. A customer's text cannot imitate that from inside a message.
pub(super) fn hidden_sqlstate(wrapper: &dyn std::error::Error) -> Option<&'static str> {
    let message = wrapper.to_string();
    let debug = format!("{wrapper:?}");
    let kinds = [DatabaseErrorKind::SerializationFailure, DatabaseErrorKind::Unknown];
    let kind =
        kinds.into_iter().find(|kind| debug.contains(&format!("DatabaseError({kind:?}, {message:?})")))?;
    infer(kind, &message)
}

/// diesel 2.3 drops the code of an error, and keeps only its kind and its message.
fn infer(kind: DatabaseErrorKind, message: &str) -> Option<&'static str> {
    match kind {
        DatabaseErrorKind::SerializationFailure => Some(pg::SERIALIZATION_FAILURE),
        DatabaseErrorKind::ReadOnlyTransaction => Some(pg::READ_ONLY_TRANSACTION),
        _ => MESSAGES.iter().find(|(start, _)| message.starts_with(start)).map(|(_, code)| *code),
    }
}

#[cfg(test)]
mod tests {
    use sqlx::{Connection as _, PgConnection, raw_sql};

    use super::*;

    #[tokio::test]
    #[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
    async fn the_message_of_a_lost_savepoint_gives_the_servers_code() {
        let server = zklock_testkit::Postgres::shared().await.unwrap();
        let url = server.create_database("messages").await.unwrap();
        let mut connection = PgConnection::connect(&url).await.unwrap();

        for text in [
            "ROLLBACK TO SAVEPOINT zklock_until_commit_1",
            "BEGIN; ROLLBACK TO SAVEPOINT zklock_until_commit_1",
        ] {
            let error = raw_sql(text).execute(&mut connection).await.unwrap_err();
            let reply = error.as_database_error().unwrap();
            assert_eq!(
                infer(DatabaseErrorKind::Unknown, reply.message()),
                reply.code().as_deref(),
                "{error}"
            );
        }
    }
}
