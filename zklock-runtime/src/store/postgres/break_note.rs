//! Stores and finds the notes that tell a holder that its transaction lock was broken.
//!
//! A note names a transaction by the key of the advisory lock that identifies it. `pg_locks` does
//! not show which of a transaction's advisory locks that is, so each of them gets a note.

use uuid::Uuid;

use super::{
    connection::Connection,
    statements::{self, Quoted},
};
use crate::store::{
    admin::LockEntry,
    sql::admin::{BREAK_NOTE, BREAK_NOTE_SECONDS},
};

/// The server's time in seconds since 1970.
const NOW: &str = "date_part('epoch', now())::int8";

/// Returns the key of the advisory lock that identifies the transaction `writer`.
pub(crate) fn transaction_key(writer: Uuid) -> i64 {
    let (high, low) = writer.as_u64_pair();
    // Each half of a UUID has some fixed version or variant bits. Combine the halves so that all 64
    // bits of the key are random.
    (high ^ low.rotate_left(32)).cast_signed()
}

pub(super) async fn write(connection: &mut Connection, holder: &LockEntry) -> sqlx::Result<()> {
    let insert = format!(
        "INSERT INTO zklock_permits SELECT name, {NOW} FROM {} ON CONFLICT DO NOTHING",
        names(holder)
    );
    change(connection, &insert).await
}

pub(super) async fn withdraw(connection: &mut Connection, holder: &LockEntry) -> sqlx::Result<()> {
    let delete = format!("DELETE FROM zklock_permits WHERE path IN (SELECT name FROM {})", names(holder));
    change(connection, &delete).await
}

pub(super) async fn exists(connection: &mut Connection, writer: Uuid) -> sqlx::Result<bool> {
    let begin = statements::begin();
    let key = transaction_key(writer);
    let text = format!("{begin}SELECT 1 FROM zklock_permits WHERE path = '{BREAK_NOTE}{key}'; ");
    Ok(!connection.run(text).await?.is_empty())
}

/// Deletes the notes that are too old to be needed. Errors are ignored, because the table and the
/// privilege are optional.
pub(super) async fn remove_old(connection: &mut Connection) {
    let delete = format!(
        "DELETE FROM zklock_permits WHERE path LIKE '{BREAK_NOTE}%' AND permits < {NOW} - {BREAK_NOTE_SECONDS}"
    );
    let _ = change(connection, &delete).await;
}

/// Returns a subquery for the names of the notes that belong to the transaction of `holder`.
fn names(holder: &LockEntry) -> String {
    format!(
        "(SELECT '{BREAK_NOTE}' || ((classid::int8 << 32) | objid::int8)::text AS name FROM pg_locks \
         WHERE locktype = 'advisory' AND objsubid = 1 AND mode = 'ExclusiveLock' AND granted \
         AND pid = {} AND virtualtransaction = {}) notes",
        holder.number,
        Quoted(&holder.owner)
    )
}

/// Commits `statement` without waiting for a standby, so that a lock can be broken while the standby
/// is down.
async fn change(connection: &mut Connection, statement: &str) -> sqlx::Result<()> {
    let text = format!("{}SET LOCAL synchronous_commit = local; {statement}; ", statements::begin());
    connection.run(text).await.map(drop)
}
