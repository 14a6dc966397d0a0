//! Counts the wait for a `once` key as waiting for the lock, so that the body gets its whole `timeout` (G13).
//!
//! The claim of a key waits for any open transaction that has claimed the same key. That happens if the lock
//! has admitted both calls, because it is shared or because their paths differ. The server ends such a wait
//! after the call's `timeout`. The call then gives up its grant, and asks again.

use std::pin::pin;

use tokio::time::timeout;

use super::{Begin, errors::NotBegun};
use crate::transaction::{driver::Database, own::transaction::OwnTransaction};

impl<DB: Database> Begin<DB> {
    /// Awaits `statements`, which may claim the key. If they are slow, this postpones the lock's deadline once,
    /// so that the server's limit ends the wait before the reaper does.
    pub(super) async fn allow_for_key<T>(&self, statements: impl Future<Output = T>) -> T {
        let mut statements = pin!(statements);
        if self.once.is_some()
            && !DB::IN_PROCESS
            && let Some(remaining) = self.hold.remaining()
        {
            if let Ok(output) = timeout(remaining / 2, &mut statements).await {
                return output;
            }
            // If the lock has ended, the caller notices that itself.
            let _ = self.hold.restart(Some(remaining));
        }
        statements.await
    }

    /// Waits for the other transactions of this process on SQLite, one of which may have the key. A call with a
    /// key gives up shortly before its lock would time out.
    pub(super) async fn take_writers_turn(
        &self,
        transaction: &mut OwnTransaction<DB>,
    ) -> Result<(), NotBegun> {
        let turn = self.state.writers.turn();
        transaction.turn = match self.hold.remaining() {
            Some(remaining) if self.once.is_some() && self.row_wait.is_some() => {
                timeout(remaining / 10 * 9, turn).await.map_err(|_| NotBegun::Blocked)?
            }
            _ => turn.await,
        };
        Ok(())
    }
}
