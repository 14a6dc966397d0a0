//! Decides whether a fenced transaction starts with zklock's database function.
//!
//! On PostgreSQL, one function does the work between BEGIN and the body. The function is optional:
//! without it, calls get their locks from the queue, and plain statements advance the fence row. Both
//! ways write the same rows, so the function may appear or vanish at any time.

use std::time::Duration;

use crate::{
    background::clock::Tick,
    boxed::outlined,
    transaction::{
        driver::{Database, entry::Entered},
        fence_row::Row,
        pool::{create_table::NotReady, state::PoolState, tables::Function},
        spec::Isolation,
    },
};

/// How long a pool does without the function before zklock looks for it again.
const RETRY_AFTER: Duration = Duration::from_secs(5);

impl PoolState {
    /// Returns whether transactions on the pool can call the function. If that is not known, this looks
    /// for the function and creates it if necessary. No transaction may be open on `connection`.
    pub(crate) async fn has_function<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        row: &Row,
    ) -> Result<bool, NotReady> {
        if !DB::HAS_FUNCTION || self.lacks_function() {
            return Ok(false);
        }
        if let Function::Present { .. } = self.tables.function() {
            return Ok(true);
        }

        // The function needs the fence table and its floor row, whose token new rows start with. Do
        // not create the path's own row. The caller may not have the lock yet, and would wait for a
        // holder that has inserted that row.
        self.forget_row(row);
        outlined(self.prepare_row::<DB>(connection, &Row { key: row.floor.clone(), ..row.clone() })).await?;

        let is_present = match DB::find_function(connection, &row.table, self.common.migrates).await {
            Ok(is_present) => is_present,
            Err(sqlx::Error::Database(_)) => false,
            Err(error) => return Err(NotReady::Failed(error)),
        };

        self.tables.set_function(if is_present {
            Function::Present { has_snapshot: false }
        } else {
            absent()
        });
        Ok(is_present)
    }

    /// Returns whether the function was recently found to be unusable on the pool.
    pub(crate) fn lacks_function(&self) -> bool {
        matches!(self.tables.function(), Function::AbsentUntil(retry) if Tick::now() < retry)
    }

    /// Returns whether a transaction on the pool at the level `isolation` is known to use one snapshot
    /// for all its statements. The function cannot create a fence row in such a transaction.
    pub(crate) fn has_snapshot(&self, isolation: Option<Isolation>) -> bool {
        match isolation {
            Some(level) => matches!(level, Isolation::RepeatableRead | Isolation::Serializable),
            None => matches!(self.tables.function(), Function::Present { has_snapshot: true }),
        }
    }

    /// Records what a call of the function has revealed about the pool.
    pub(crate) fn record_entry(&self, entered: Entered) {
        match entered {
            Entered::Ran(_) | Entered::OldSnapshot => {}
            Entered::HasSnapshot => {
                if let Function::Present { .. } = self.tables.function() {
                    self.tables.set_function(Function::Present { has_snapshot: true });
                }
            }
            Entered::Missing => self.tables.set_function(Function::Unknown),
            Entered::Elsewhere => self.tables.set_function(absent()),
        }
    }
}

fn absent() -> Function {
    Function::AbsentUntil(Tick::now() + RETRY_AFTER)
}
