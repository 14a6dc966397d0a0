//! Finds the tables of the lock store from inside the application's transaction.
//!
//! The end of that transaction frees a lock only in the database that stores the locks. A tenant's search path may lack
//! the schema of those tables, which zklock's statements then add.

use super::{Context, Survey};
use crate::{
    token::Ensemble,
    transaction::joined::sql_transaction::{DynTransaction, SqlError, from_json},
};

/// Returns whether the transaction can read the tables of the store `ensemble`, and records their schema in `context`.
pub(crate) async fn find(
    tx: &mut dyn DynTransaction,
    context: &Context,
    survey: &Survey,
    ensemble: Ensemble,
) -> Result<bool, SqlError> {
    let schemas = tx.query(include_str!("lock_schemas.sql"), &["zklock_server"]).await?;
    let id = hex::encode(ensemble.to_bytes());

    for schema in from_json::<Vec<String>>(&schemas.unwrap_or_default())? {
        let query = format!(
            "SELECT '' AS value FROM {schema}.zklock_server WHERE uuid_send(ensemble) = decode($1::text, 'hex')"
        );
        if tx.query(&query, &[&id]).await?.is_some() {
            let mut home = context.home.lock();
            home.logins.insert(survey.login.clone());
            home.schema = Some(schema);
            return Ok(true);
        }
    }
    Ok(false)
}
