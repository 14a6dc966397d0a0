//! Replaces the mark in a `once` record with the call's result.
//!
//! The write runs under the role that claimed the key, because the body's role may not see the record.
//! Keys and results may be confidential, so they are bound parameters, which cost a round trip. An empty
//! result needs neither: the message that selects the role also updates the record, by its physical address.

use std::{fmt::Write, future::poll_fn};

use sqlx::{AssertSqlSafe, PgConnection, Postgres, Row as _, postgres::PgRow, query, raw_sql};

use super::{function::Literal, sync::out_of_sync};
use crate::transaction::once::{NOTHING, Once, Records, UNFINISHED, not_written};

/// Runs the statements in `first`, and then stores `answer`. Returns `Err` unless those statements are
/// known to have succeeded. Otherwise returns `Ok` with the outcome of the write.
pub(super) async fn store_after(
    connection: &mut PgConnection,
    first: &str,
    once: &Once,
    answer: &str,
) -> sqlx::Result<sqlx::Result<()>> {
    let inserted = once.inserted.lock().clone();
    // As in `release_guard`, the column's name shows that the reply belongs to this request.
    let column = format!("zklock_role_{}", once.number);
    // The claim has given the transaction an id, so a missing id means that the body has ended it.
    let text = format!(
        "{first}SELECT current_setting('role') AS {column}, txid_current_if_assigned() IS NULL AS has_ended, \
         CASE WHEN current_setting('role') <> {role} THEN set_config('role', {role}, true) END{}",
        if answer == NOTHING { inserted.remove_mark() } else { String::new() },
        role = Literal(&inserted.role),
    );
    let mut rows = raw_sql(AssertSqlSafe(text)).fetch(&mut *connection);
    let state = poll_fn(|context| rows.as_mut().poll_next(context)).await.transpose()?;
    let state = state.filter(|row| row.try_column(&*column).is_ok()).ok_or_else(out_of_sync)?;
    let mut is_stored = answer == NOTHING && inserted.marked_row.is_none();
    while let Some(row) = poll_fn(|context| rows.as_mut().poll_next(context)).await {
        match row {
            Ok(_) => is_stored = true,
            Err(error) => return Ok(Err(error)),
        }
    }
    drop(rows);
    let (body_role, has_ended): (&str, bool) = (state.try_get(&*column)?, state.try_get("has_ended")?);
    let finish = async {
        // An empty result gets here if the body has changed or deleted its record.
        if !is_stored && !update(connection, &inserted.table, once, answer).await? && !has_ended {
            let record = Postgres::read_record(connection, &inserted.table, once).await?;
            if answer != NOTHING || record.is_some_and(|record| !record.is_finished(false)) {
                return Err(not_written());
            }
        }
        // Deferred triggers and an outer transaction expect the body's role.
        if body_role != inserted.role {
            query("SELECT set_config('role', $1, true)").bind(body_role).execute(&mut *connection).await?;
        }
        Ok(())
    };
    Ok(finish.await)
}

/// What the claim of a key has reported about the new record.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inserted {
    /// The qualified name of the table, because the body may change the search path.
    table: String,
    role: String,
    /// An SQL condition on the record's physical address, or `None` if the record has no mark.
    marked_row: Option<String>,
    /// Whether the planner may scan the table although the transaction is SERIALIZABLE. Such a scan would
    /// conflict with every other claim.
    must_avoid_scan: bool,
}

impl Inserted {
    /// Returns the columns for the RETURNING clause of an insert into the table `oid`.
    pub(super) fn columns(oid: &str) -> String {
        format!(
            "(pg_identify_object('pg_class'::regclass, {oid}, 0)).identity AS claimed_in, \
             current_setting('role') AS claimed_as, \
             CASE WHEN answer IS NOT NULL THEN format('tableoid = %L AND ctid = %L', tableoid, ctid) END AS marked_row, \
             current_setting('transaction_isolation') = 'serializable' \
             AND current_setting('enable_seqscan')::bool AS must_avoid_scan"
        )
    }

    pub(super) fn read(row: &PgRow) -> sqlx::Result<Self> {
        Ok(Self {
            table: row.try_get("claimed_in")?,
            role: row.try_get("claimed_as")?,
            marked_row: row.try_get("marked_row")?,
            must_avoid_scan: row.try_get("must_avoid_scan")?,
        })
    }

    /// Returns the statements to append to a message in order to store an empty result.
    fn remove_mark(&self) -> String {
        let Self { table, marked_row: Some(row), .. } = self else { return String::new() };
        // If the body has rolled back, another call's record may have the address by now.
        let update = format!(
            "; UPDATE {table} SET answer = NULL WHERE {row} AND created_at = now() AND answer = '{UNFINISHED}' RETURNING 1"
        );
        if self.must_avoid_scan {
            format!("; SET LOCAL enable_seqscan = off{update}; SET LOCAL enable_seqscan = on")
        } else {
            update
        }
    }
}

/// Writes `answer` to the key's record. Returns `false` if no unfinished record was found.
pub(super) async fn update(
    connection: &mut PgConnection,
    table: &str,
    once: &Once,
    answer: &str,
) -> sqlx::Result<bool> {
    // The database's encoding may lack a character that is in the result. Send a non-ASCII
    // result both as UTF-8 and with JSON escapes, and let the server pick the form that it can
    // store. Both are sent as bytes, so that the server does not try to convert the other form.
    let value = if answer.is_ascii() {
        "$3"
    } else {
        "convert_from(CASE WHEN getdatabaseencoding() IN ('UTF8', 'SQL_ASCII') THEN $3 ELSE $4 END, 'UTF8')"
    };
    let text = format!(
        "UPDATE {table} SET answer = {value} WHERE template = $1 AND once_key = $2 AND answer = '{UNFINISHED}'"
    );
    let update = query(AssertSqlSafe(text)).bind(&once.template).bind(&once.key);
    let update = if answer.is_ascii() {
        update.bind((answer != NOTHING).then_some(answer))
    } else {
        update.bind(answer.as_bytes()).bind(escaped(answer).into_bytes())
    };
    Ok(update.execute(connection).await?.rows_affected() == 1)
}

/// Returns equivalent JSON that has only ASCII characters. Other characters can occur only inside
/// JSON strings, where an escape sequence may replace them.
fn escaped(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for unit in json.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte) if byte.is_ascii() => text.push(byte.into()),
            // Writing to a `String` cannot fail.
            _ => _ = write!(text, "\\u{unit:04x}"),
        }
    }
    text
}
