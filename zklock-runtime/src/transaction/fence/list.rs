//! Creates and advances the fence rows of a long list of paths, in a few round trips.
//!
//! The statements in this module only do the common case in bulk. If a row turns out to be missing
//! or rejects our token, the caller handles that row in the same way as the row of a single path.

use super::{CreateIn, create};
use crate::transaction::{
    driver::{Database, symptoms},
    fence_row::Row,
    pool::{create_table::NotReady, state::PoolState},
};

/// The number of rows per message. It keeps a message under one megabyte, even with long paths.
pub(crate) const ROWS_PER_MESSAGE: usize = 250;

/// Up to this many rows are handled one at a time. The statements for a single row are prepared
/// only once per connection, which makes them faster for a short list.
pub(crate) const SHORT_LIST: usize = 3;

impl PoolState {
    /// Does the same as [`prepare_row`](Self::prepare_row) for each of `rows`, unless the transaction can
    /// create its own rows.
    pub(crate) async fn prepare_rows<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        mut rows: Vec<&Row>,
    ) -> Result<(), NotReady> {
        if let Some(first) = rows.first()
            && DB::ONE_WRITER
        {
            // The only writer creates its own rows. Doing that here would wait for an open transaction, without
            // the limit of BEGIN.
            return self
                .prepare_row::<DB>(connection, &Row { key: first.floor.clone(), ..(*first).clone() })
                .await;
        }

        rows.retain(|row| !self.knows_row(row));
        let new: Vec<_> = rows.iter().map(|&row| self.with_server_table(row)).collect();
        create_all::<DB>(connection, self, &Vec::from_iter(&new)).await?;

        for row in rows {
            self.remember_row(row);
        }
        Ok(())
    }
}

/// Does the same as [`create`] for each of `rows`, outside any transaction.
async fn create_all<DB: Database>(
    connection: &mut DB::Connection,
    state: &PoolState,
    rows: &[&Row],
) -> Result<(), NotReady> {
    let Some((first, others)) = rows.split_first() else { return Ok(()) };

    // Create the first row on its own. That also creates the fence table and its floor row (the
    // minimum token for new rows) if they are missing, which the bulk statement does not do.
    create::<DB>(connection, state, first, CreateIn::NoTransaction).await?;
    if others.len() > SHORT_LIST {
        match create_in_bulk::<DB>(connection, others).await {
            Ok(()) => return Ok(()),
            // Another process is creating some of the same rows, or the connection may not read
            // `zklock_server`. Fall back to the loop below, because `create` handles both cases.
            Err(error) if symptoms::is_conflict(&error) || symptoms::is_forbidden(&error) => {}
            Err(error) => return Err(NotReady::Failed(error)),
        }
    }

    for row in others {
        create::<DB>(connection, state, row, CreateIn::NoTransaction).await?;
    }
    Ok(())
}

async fn create_in_bulk<DB: Database>(connection: &mut DB::Connection, rows: &[&Row]) -> sqlx::Result<()> {
    // All rows in one statement must belong to the same lock store, which their `floor` key
    // identifies. The keys differ only if the store was replaced while the paths were being
    // locked.
    for alike in rows.chunk_by(|one, next| one.floor == next.floor) {
        for message in alike.chunks(ROWS_PER_MESSAGE) {
            DB::create_rows(connection, message, false).await?;
        }
    }
    Ok(())
}

/// Writes this call's fencing tokens to `rows`, in the call's own transaction. Returns the index of
/// the first row that is missing or rejects its token, if any.
///
/// A call that locks several paths uses this function for every path but the first.
pub(crate) async fn advance_all<DB: Database>(
    connection: &mut DB::Connection,
    identity: &DB::Identity,
    rows: &[&Row],
) -> sqlx::Result<Option<usize>> {
    for (number, message) in rows.chunks(ROWS_PER_MESSAGE).enumerate() {
        let advanced = DB::advance_rows(connection, Some(identity), message).await?;
        if let Some(index) = (0..message.len()).find(|&index| advanced.get(index) != Some(&true)) {
            return Ok(Some(number * ROWS_PER_MESSAGE + index));
        }
    }
    Ok(None)
}

/// Creates the fence rows in `rows` and writes their tokens, as far as that is possible in bulk.
/// Returns the indices of the rows that must still be written one at a time.
///
/// A call that runs in its caller's transaction uses this function for every locked path but the
/// first.
pub(crate) async fn advance_all_joined<DB: Database>(
    connection: &mut DB::Connection,
    rows: &[&Row],
) -> sqlx::Result<Vec<usize>> {
    let mut advanced = Vec::new();
    if rows.len() > SHORT_LIST {
        // On a database where the search for a missing row locks a gap, `JoinStart` has already
        // created the rows.
        if !DB::LOCKS_GAPS {
            create_in_bulk::<DB>(connection, rows).await?;
        }

        for message in rows.chunks(ROWS_PER_MESSAGE) {
            let mut results = DB::advance_rows(connection, None, message).await?;
            results.resize(message.len(), false);
            advanced.extend(results);
        }
    }

    Ok((0..rows.len()).filter(|&index| advanced.get(index) != Some(&true)).collect())
}
