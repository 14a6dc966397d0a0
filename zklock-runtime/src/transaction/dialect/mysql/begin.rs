//! Sends BEGIN and the first statements of a call's own transaction.
//!
//! On MariaDB, a call without `once` takes the `dialect::shortcut`. That message cannot report the connection id, so
//! it takes a named lock, through which `abort` finds the connection. It never waits for the fence row, and leaves a
//! locked row to the two usual steps. MySQL cannot keep an UPDATE from waiting, and Galera has no named locks.
//!
//! `tests/databases/mysql/shortcut.rs` tests the shortcut.

use std::fmt::Write;

use sqlx::{AssertSqlSafe, MySqlConnection, SqlSafeStr as _, mysql::MySqlTransactionManager};
use sqlx_core::transaction::TransactionManager as _;

use super::{Hex, IDENTIFY, Identity, LOCATION, ServerInfo, identify, once, row_wait, update};
use crate::{
    background::clock::Tick,
    error::code::my,
    transaction::{
        dialect::shortcut::{MISS, is_miss},
        driver::{GUARD, Limits, entry::Entry, records::Claimed, symptoms},
        fence_row::Row,
    },
};

/// How the UPDATE of the fence row relates to BEGIN.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum FirstStep {
    /// The UPDATE needs a message of its own.
    #[default]
    Separate,
    /// The same holds, but the reply shows whether later transactions can take the shortcut.
    Instructive,
    /// The UPDATE was sent with BEGIN, and has matched.
    Done,
}

/// Implements `Driver::begin`.
pub(super) async fn run(
    connection: &mut MySqlConnection,
    identity: &Identity,
    limits: Limits,
    early: Option<Entry<'_>>,
) -> sqlx::Result<()> {
    *identity.origin.lock() = None;
    identity.delete_labels.lock().clear();
    *identity.row_wait.lock() = limits.row_wait;
    if limits.fenced {
        identity.warn_about_cluster(connection).await;
    }

    let mut first = identity.settings(connection, limits).await?;
    if let Some(isolation) = limits.isolation {
        // With `autocommit = 0`, an earlier statement on a transactional table, such as the insert of
        // the fence row, may have begun a transaction, inside which `SET TRANSACTION` is refused.
        // COMMIT ends that transaction.
        // See `check_tx_isolation` in MariaDB 10.11.
        // `g04_a_transaction_begins_on_a_connection_without_autocommit` in
        // `tests/timeouts_and_rollbacks/mysql.rs` tests this.
        let _ = write!(first, "; COMMIT; SET TRANSACTION ISOLATION LEVEL {}", isolation.sql());
    }
    let start = format!("START TRANSACTION; SAVEPOINT {GUARD}");

    // The claim of a key needs a reply, so a call with `once` would save nothing.
    let row = early
        .filter(|entry| entry.once.is_none() && limits.isolation.is_none() && !identity.is_on_galera())
        .and_then(|entry| entry.rows.first());
    *identity.first_step.lock() = if row.is_some() { FirstStep::Instructive } else { FirstStep::Separate };
    let (Some(row), Some(usual)) = (row, identity.state.mysql_shortcut.usual()) else {
        return send(connection, format!("{first}; {start}")).await;
    };

    let since = Tick::now();
    match send(connection, format!("{first}; {start}; {}", advance_as_usual(identity, row, &usual))).await {
        Ok(()) => {
            *identity.origin.lock() = Some(ServerInfo { connection: None, since, ..usual });
            *identity.release_named_locks.lock() =
                format!(", @zklock_gate = RELEASE_LOCK({})", identity.name);
            *identity.first_step.lock() = FirstStep::Done;
            Ok(())
        }
        // The session's variables are already set, and a second SET would overwrite their saved values.
        Err(error) if is_left_to_enter(&error) => send(connection, format!("ROLLBACK; {start}")).await,
        Err(error) => Err(error),
    }
}

/// Returns statements that fail unless they advance `row` in a transaction like `usual`, and take its named lock.
fn advance_as_usual(identity: &Identity, row: &Row, usual: &ServerInfo) -> String {
    format!(
        "SET STATEMENT innodb_lock_wait_timeout = 0, lock_wait_timeout = 0 FOR {}; \
         SET SESSION completion_type = IF(IF(ROW_COUNT() = 1 AND {LOCATION} = {} \
         AND (@zklock_isolation NOT LIKE 'READ%') = {}, GET_LOCK({}, 0), 0), 'NO_CHAIN', '{MISS}')",
        update(row),
        Hex(usual.location().as_bytes()),
        usual.has_snapshot,
        identity.name,
    )
}

/// Returns whether `error` comes from [`advance_as_usual`], and [`enter`] may still succeed or find a remedy.
fn is_left_to_enter(error: &sqlx::Error) -> bool {
    is_miss(error)
        || my::number(error) == Some(my::LOCK_WAIT_TIMEOUT)
        || symptoms::is_conflict(error)
        || symptoms::is_missing_table(error)
}

/// Runs `text` through sqlx's `begin`, in place of a BEGIN statement.
///
/// In sqlx-mysql 0.9.1, `MySqlTransactionManager::begin` accepts any text, and counts a transaction
/// if the text succeeds and the server then reports one.
/// `g14_a_transaction_lock_claims_a_key_and_replays_it` in `transaction/tests/transaction_lock.rs` tests
/// this.
pub(super) async fn send(connection: &mut MySqlConnection, text: String) -> sqlx::Result<()> {
    MySqlTransactionManager::begin(connection, Some(AssertSqlSafe(text).into_sql_str())).await
}

/// Implements `Driver::enter`.
pub(super) async fn enter(
    connection: &mut MySqlConnection,
    identity: &Identity,
    entry: Entry<'_>,
) -> sqlx::Result<Claimed> {
    let first_step = std::mem::take(&mut *identity.first_step.lock());
    if first_step == FirstStep::Done {
        return Ok(Claimed::First);
    }

    // The connection id comes first, so that the transaction can be killed while a later statement waits.
    let mut text = IDENTIFY.to_owned();
    let row = entry.rows.first();
    if let Some(row) = row {
        let before = row_wait::before_update(identity, row);
        let _ = write!(text, "/*M! , TRUE AS is_mariadb */; {before}{}", update(row));
    }

    if let Some((_, once)) = entry.once {
        return once::claim_after(connection, identity, text, row.is_some(), once).await;
    }
    if row.is_none() {
        // The comparison of texts works whether `read_only` is a number or a word.
        text.push_str(", CONCAT(@@read_only) NOT IN ('0', 'OFF') OR @@innodb_read_only AS is_read_only");
        return identify(connection, identity, text).await.map(|_| Claimed::First);
    }

    let matched = identify(connection, identity, text).await?;
    if first_step == FirstStep::Instructive {
        learn(identity);
    }
    Ok(Claimed::without_key(matched == 1))
}

/// Expects the pool's next transaction to look like this one, unless this one has differed from the previous one.
fn learn(identity: &Identity) {
    let Some(origin) = identity.origin.lock().clone() else { return };
    // The connection's character set may have changed a name that is not ASCII, and every shortcut would then miss.
    if !origin.is_mariadb || !origin.database.as_deref().is_some_and(str::is_ascii) {
        return;
    }

    let shortcut = &identity.state.mysql_shortcut;

    let differs = |usual: ServerInfo| {
        usual.location() != origin.location() || usual.has_snapshot != origin.has_snapshot
    };
    if shortcut.usual().is_some_and(differs) { shortcut.pause() } else { shortcut.expect(origin) }
}
