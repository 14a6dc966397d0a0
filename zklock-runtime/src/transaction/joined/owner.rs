//! Checks that the lock store owns the fence table of the joined transaction. See `fence::owner`.

use std::sync::Arc;

use uuid::Uuid;

use super::{Joined, OuterOwner};
use crate::{
    boxed::boxed,
    error::Error,
    transaction::{
        driver::{Database, symptoms},
        fence::owner::{Claimant, claim_for_joined},
        fence_row::Row,
        pool::owners::OWN_TABLE,
    },
};

impl<DB: Database> Joined<'_, DB> {
    /// Fails unless the call's lock store may write to `table`. A missing table is created, if the database allows
    /// that in a transaction.
    pub(super) async fn claim_table(&mut self, table: &Arc<str>) -> Result<(), Error> {
        let location = if matches!(self.owner, OuterOwner::Ours(_)) { OWN_TABLE } else { table };
        if self.state.owners.has_accepted(location, self.hold.token().ensemble().to_bytes()) {
            return Ok(());
        }
        boxed(self.claim_unknown_table(table, location)).await
    }

    async fn claim_unknown_table(&mut self, table: &Arc<str>, location: &str) -> Result<(), Error> {
        let Some(first) = self.hold.parts().first() else { return Ok(()) };
        let claimant = Claimant {
            server_table: self.server_table.clone(),
            may_write: self.may_insert,
            ..Claimant::of(&Row::new(first, Uuid::nil(), table.clone()))
        };

        let mut creations = 0..3;
        let verdict = loop {
            let remaining = self.hold.remaining();
            match claim_for_joined::<DB>(&mut self.connection, self.owner.pool(), &claimant, remaining).await
            {
                Ok(verdict) => break verdict,
                Err(error)
                    if DB::TRANSACTIONAL_DDL
                        && self.state.common.migrates
                        && symptoms::is_missing_table(&error)
                        && creations.next().is_some() =>
                {
                    self.create_fence_table(table).await?;
                }
                Err(error) => return Err(self.to_error(error)),
            }
        };

        let recorded = self.state.record_verdict(location, &claimant, verdict, self.owner.pool());
        recorded.map_err(|foreign| foreign.to_error(self.hold.path()))
    }
}
