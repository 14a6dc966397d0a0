//! Names the holder of a transaction lock, and ends its transaction if its process has stopped.
//!
//! A transaction lock has no row that other connections could read. The holder therefore sets its
//! `application_name` to a label for the duration of the transaction, and other processes find that
//! label through `pg_locks`.

use std::time::Duration;

use sqlx::Row as _;
use uuid::Uuid;

use super::{connection::Connection, signal::Delivery, statements};
use crate::{background::clock::Tick, observe::log};

/// A query for the exclusive advisory locks that other connections hold in this database, with the
/// columns `key`, `pid`, `virtualtransaction`, `identity`, `function`, `since` and `is_path`. The
/// last one says whether the lock is the transaction lock that the holder's label describes.
///
/// The holder's identity comes from its row in `zklock_session`. If that row is gone, the shortened
/// identity in its `application_name` is used. A body can replace the label in
/// `application_name`. For such a holder, the identity is the application's own name or the
/// backend's pid, and `function` is NULL.
pub(super) const HOLDERS: &str = include_str!("holders.sql").trim_ascii_end();

/// Selects the backends whose transaction holds a lock for a process whose zklock session has
/// expired. That process has already given up its locks, or will as soon as it runs again.
///
/// A backend that has no table lock on this `zklock_session` table is left out, because it uses lock
/// tables in another schema.
const EXPIRED: &str = include_str!("expired.sql").trim_ascii_end();

/// Selects the backends whose transaction has written something and that are waiting for their
/// client in the middle of a statement. Backends whose state only the login role may be able to see
/// are included.
const STALLED: &str = "SELECT pid, application_name FROM pg_stat_get_activity(NULL) \
     WHERE (state = 'active' AND wait_event_type = 'Client' OR state IS NULL AND current_user <> session_user) \
     AND backend_xid IS NOT NULL AND datid = (SELECT oid FROM pg_database WHERE datname = current_database())";

/// Selects the stuck transactions of a dead process. The caller prepends two CTEs: `stalled`
/// lists the stuck backends, and `dead` is the process's session.
///
/// A backend is selected if it has locked the fence row of a path whose queue starts with a
/// request of the dead session. A backend that holds the path's advisory lock is spared, because it
/// is the real holder and the dead process was only waiting for it.
const EXPIRED_QUEUED: &str = include_str!("expired_queued.sql").trim_ascii_end();

/// How often a process that waits for a transaction lock runs [`EXPIRED`].
const TERMINATE_INTERVAL: Duration = Duration::from_secs(1);

/// The number of bytes in a label for the process identity and the function name together.
/// PostgreSQL truncates `application_name` to 63 bytes, and the prefix and separators take 19.
const ROOM: usize = 44;

/// The number of bytes in the label that the function name may always use, however long the process
/// identity is.
const MIN_FUNCTION: usize = 20;

/// Returns the label `zk:<first 8 digits of the session id> #<tag> <identity> <function>`. The tag
/// is the first 4 hexadecimal digits of `key`, the path's advisory lock. It tells that lock from the
/// transaction's other advisory locks.
///
/// The label has only printable ASCII characters and no quote or backslash, so it needs no escaping
/// in an SQL literal and PostgreSQL stores it unchanged.
pub(crate) fn label(session: Uuid, key: i64, identity: &str, function: &str) -> String {
    let identity = printable(identity);
    let function = printable(function).replace(' ', "_");

    let function = shorten(&function, ROOM.saturating_sub(identity.len()).max(MIN_FUNCTION));
    let identity = shorten(&identity, ROOM - function.len());
    format!("zk:{:08x} #{:04x} {identity} {function}", session.as_fields().0, key.cast_unsigned() >> 48)
}

fn printable(text: &str) -> String {
    let is_kept = |character| matches!(character, ' '..='~') && !matches!(character, '\'' | '\\');
    text.chars().map(|character| if is_kept(character) { character } else { '?' }).collect()
}

/// Shortens ASCII `text` to `length` bytes by replacing its middle with two dots. The end gets more
/// room than the start, because it has the function's own name or the process id.
fn shorten(text: &str, length: usize) -> String {
    if text.len() <= length {
        return text.to_owned();
    }
    let start = length / 4;
    format!("{}..{}", &text[..start], &text[text.len() - (length - start - 2)..])
}

impl Connection {
    /// Terminates the transactions that still hold a lock although their process's session has
    /// expired (G8). PostgreSQL would not end them itself, because none of its time limits applies
    /// while it waits for a paused client to read a result or to continue a COPY.
    pub(super) async fn terminate_expired_holders(&mut self) -> sqlx::Result<()> {
        if !self.sees_holders || Tick::now() < self.next_termination {
            return Ok(());
        }
        self.next_termination = Tick::now() + TERMINATE_INTERVAL;
        self.terminate_all(EXPIRED, "true").await.or_else(log_rejection)
    }

    /// Terminates the stuck transactions of a dead process that got its locks through the queue.
    /// They would keep their fence rows locked, and so block the next holder's transaction. Nothing
    /// happens if `session` has sent a heartbeat after `heartbeat`.
    ///
    /// Call this before the session's queue entries are removed, because the query uses them to
    /// find the transactions.
    pub(super) async fn terminate_queued_holders(
        &mut self,
        session: Uuid,
        heartbeat: i64,
    ) -> sqlx::Result<()> {
        if !self.sees_holders {
            return Ok(());
        }

        // First check whether any backend is stuck at all. The full query reads the fence table,
        // which does not exist in every database.
        match self.run(format!("{}{STALLED}; ", statements::begin())).await {
            Ok(stalled) if !stalled.is_empty() => {}
            other => return other.map(drop).or_else(log_rejection),
        }

        let dead = format!("SELECT id FROM zklock_session WHERE id = '{session}' AND beat = {heartbeat}");
        let query = format!("WITH stalled AS ({STALLED}), dead AS ({dead}) {EXPIRED_QUEUED}");
        self.terminate_all(&query, "state = 'active'").await.or_else(log_rejection)
    }

    /// Terminates the backends that `query` selects and whose activity meets `condition`. Two kinds
    /// of backend are spared:
    ///
    /// - A backend whose transaction began after the query's may have a session that was too new to be
    ///   visible, or may serve another client by now.
    /// - A backend that is not waiting for its client is subject to the server's time limits, and may
    ///   be in the middle of a COMMIT.
    async fn terminate_all(&mut self, query: &str, condition: &str) -> sqlx::Result<()> {
        let text = format!(
            "{}SELECT pid::int8, application_name, (date_part('epoch', now()) * 1000000)::int8 \
             FROM ({query}) selected; ",
            statements::begin()
        );

        for row in self.run(text).await? {
            let pid: i64 = row.try_get(0)?;
            let holder: &str = row.try_get(1)?;
            let asked: i64 = row.try_get(2)?;

            let condition = format!(
                "{condition} AND wait_event_type = 'Client' AND date_part('epoch', xact_start) * 1000000 < {asked}"
            );
            if self.terminate(pid, &condition).await? == Delivery::Sent {
                log!(warn: holder, "zklock ended a transaction that held a lock after its session had \
                    expired; the lock is released, but check why the holder's process stopped responding");
            }
        }
        Ok(())
    }
}

/// Logs an error of the server, so that it does not fail the lock requests that are being processed.
/// This role may not be allowed to terminate the holder's backend.
fn log_rejection(error: sqlx::Error) -> sqlx::Result<()> {
    let sqlx::Error::Database(_) = error else { return Err(error) };
    log!(debug: %error, "could not end the transaction of an expired session; the transaction keeps its \
        lock for now");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_fits_into_application_name() {
        assert_eq!(
            label(Uuid::nil(), 0xab << 48, "it's ü", "shop::pay"),
            "zk:00000000 #00ab it?s ? shop::pay"
        );
        for identity in 0..80 {
            for function in 0..80 {
                let label = label(Uuid::max(), -1, &"i".repeat(identity), &"f".repeat(function));
                assert_eq!(label.len(), (19 + identity + function).min(63), "{label}");
            }
        }
    }
}
