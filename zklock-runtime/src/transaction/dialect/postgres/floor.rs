//! Checks a new fence row against the floor row, inside a transaction that may stay open for long.
//! The floor row has the token that new rows start with. A sweep, which deletes old fence rows,
//! raises that token to the highest deleted one.
//!
//! The check locks the floor row, in order to see the latest token, or fails if the transaction's snapshot is
//! older than that token. The check must not keep the lock, because overlapping transactions would then block
//! every sweep. That is safe if the check follows the insert: a sweep raises the floor before it deletes a
//! row, and the path can get no other row while the inserted one exists.

use sqlx::{AssertSqlSafe, PgConnection, Row as _, raw_sql};

use super::fence::{Bytes, Text, from_hex};
use crate::transaction::fence_row::Row;

/// The floor row, as a transaction has read it after its insert.
pub(super) struct Floor {
    /// The physical address (`ctid`) of the row.
    pub(super) address: String,
    pub(super) token: Vec<u8>,
}

impl Floor {
    /// Reads the floor row of `row`. With an `address`, this looks only there, and uses no index.
    pub(super) async fn read(
        connection: &mut PgConnection,
        row: &Row,
        address: Option<&str>,
    ) -> sqlx::Result<Option<Self>> {
        let table = &row.table;
        let key = Text(&row.floor);
        let condition = match address {
            // The concatenation keeps the planner from using the index.
            Some(address) => format!("ctid = {}::tid AND path || '' = {key}", Text(address)),
            None => format!("path = {key}"),
        };

        // The advisory lock makes `adopt_fence` wait for the new row, as in `begin.sql`. The rollback
        // undoes the row lock and the setting.
        let text = format!(
            "SELECT pg_advisory_xact_lock_shared(hashtextextended({key}, to_regclass({})::oid::int8)); \
             SAVEPOINT zklock_floor; SET LOCAL enable_seqscan = off; \
             SELECT ctid::text, encode(token, 'hex') FROM {table} WHERE {condition} FOR SHARE; \
             ROLLBACK TO SAVEPOINT zklock_floor; RELEASE SAVEPOINT zklock_floor",
            Text(table),
        );

        let rows = raw_sql(AssertSqlSafe(text)).fetch_all(connection).await?;
        // The first row is the result of the advisory lock's SELECT.
        let Some(found) = rows.get(1) else { return Ok(None) };
        Ok(Some(Self { address: found.try_get(0)?, token: from_hex(found.try_get(1)?)? }))
    }

    /// Gives the floor's token to the rows `keys` of `table`, which this transaction has inserted.
    pub(super) async fn apply(
        &self,
        connection: &mut PgConnection,
        table: &str,
        keys: &[&str],
    ) -> sqlx::Result<()> {
        let keys: Vec<_> = keys.iter().map(|key| Text(key).to_string()).collect();
        let text = format!(
            "UPDATE {table} SET token = {}, attempt = '', writer = '' WHERE path IN ({})",
            Bytes(&self.token),
            keys.join(", ")
        );
        raw_sql(AssertSqlSafe(text)).execute(connection).await.map(drop)
    }
}
