//! Creates the function and the tables that `until_commit` needs.

use uuid::Uuid;

use super::{
    Survey,
    function::{DEFINITION, NAME},
    outside, unexpected_reply,
};
use crate::{
    store::postgres::companions,
    token::Ensemble,
    transaction::{
        dialect::postgres::schemas::find_tables_sql,
        joined::sql_transaction::{DynTransaction, SqlError},
        pool::{
            databases::Databases,
            tables::{ONCE_TABLE, TABLE},
        },
    },
};

pub(crate) enum InstallOutcome {
    Done,
    /// Another transaction is creating the same objects.
    Busy,
    /// The objects cannot be created, for the given reason.
    Refused(String),
}

/// Creates the missing objects on a connection of zklock's own. Without such a connection, the
/// objects become part of the caller's transaction, and other calls wait until that transaction ends.
pub(crate) async fn install(
    tx: &mut dyn DynTransaction,
    databases: &Databases,
    survey: &Survey,
    ensemble: Ensemble,
    needs_once: bool,
) -> Result<InstallOutcome, SqlError> {
    if !databases.pool_states().migrates() {
        return Ok(InstallOutcome::Refused("automatic table creation is turned off".to_owned()));
    }

    let separately = outside::within_time_limit(async {
        let mut own = outside::begin(databases, survey).await?;
        let installed = create(&mut *own, ensemble, needs_once).await.ok()?;
        own.commit().await.ok().map(|()| installed)
    });
    if let Some(InstallOutcome::Busy) = separately.await {
        return Ok(InstallOutcome::Busy);
    }

    // If the caller's transaction has ended, this statement says so, whereas `create` would only miss its arguments.
    tx.query("SAVEPOINT zklock_install", &[]).await?;
    tx.query("RELEASE SAVEPOINT zklock_install", &[]).await?;

    // If the objects exist by now, this only makes the caller's backend notice them.
    create(tx, ensemble, needs_once).await
}

async fn create(
    tx: &mut dyn DynTransaction,
    ensemble: Ensemble,
    needs_once: bool,
) -> Result<InstallOutcome, SqlError> {
    let mut objects = vec![[TABLE, companions::FENCE_TABLE], [NAME, DEFINITION]];
    objects.extend(needs_once.then_some([ONCE_TABLE, companions::ONCE_TABLE]));

    let pass_arguments = format!(
        "SELECT left(set_config('zklock.install', json_build_object('schema', found.new, \
         'objects', $1::text::json, 'store', $2::text)::text, true), 0) AS value FROM ({}) found",
        find_tables_sql(None)
    );
    let store = Uuid::from_bytes(ensemble.to_bytes()).simple().to_string();
    tx.query(&pass_arguments, &[&serde_json::json!(objects).to_string(), &store]).await?;

    tx.query(include_str!("install.sql"), &[]).await?;
    let result = tx.query("SELECT current_setting($1::text) AS value", &["zklock.install"]).await?;
    Ok(match result.as_deref().ok_or_else(unexpected_reply)? {
        "done" => InstallOutcome::Done,
        "busy" => InstallOutcome::Busy,
        message => InstallOutcome::Refused(message.to_owned()),
    })
}
