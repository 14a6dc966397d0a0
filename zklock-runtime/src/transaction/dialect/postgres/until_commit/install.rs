//! Creates the function and the tables that a takeover needs.

use sqlx::Postgres;

use super::{
    Survey,
    function::{DEFINITION, NAME},
    outside,
    owner::{OnTransaction, forget_tables},
    unexpected_reply,
};
use crate::{
    error::code::pg,
    token::Ensemble,
    transaction::{
        dialect::postgres::schemas::find_tables_sql,
        driver::statements::{Statement::Read, Statements as _},
        joined::sql_transaction::{DynTransaction, SqlError},
        pool::{create_table::Table, databases::Databases, tables::ONCE_TABLE},
    },
};

/// The name and the definition of a table or a function, and its schema unless it belongs on the search path.
type Object = (&'static str, String, Option<String>);

pub(crate) enum InstallOutcome {
    Done,
    /// Another transaction is creating the same objects.
    Busy,
    /// The objects cannot be created, for the given reason.
    Refused(String),
}

/// Returns whether the transaction lacks a `zklock_once` that this process has used, which must not be replaced.
pub(crate) async fn has_once_table_vanished(
    tx: &mut dyn DynTransaction,
    databases: &Databases,
) -> Result<bool, SqlError> {
    let state = databases.pool_states().of_joined(databases.pool::<Postgres>().as_ref());
    if !state.has_used_once_table_on_postgres(&mut OnTransaction(tx), ONCE_TABLE).await? {
        return Ok(false);
    }

    // Unlike `to_regclass`, a statement on the table notices one that another transaction has just committed.
    tx.query("SAVEPOINT zklock_install", &[]).await?;
    let read = tx.query("SELECT FROM zklock_once WHERE false", &[]).await;
    tx.query("ROLLBACK TO SAVEPOINT zklock_install", &[]).await?;
    tx.query("RELEASE SAVEPOINT zklock_install", &[]).await?;
    match read {
        Err(error) if error.sqlstate() == Some(pg::UNKNOWN_TABLE) => Ok(true),
        read => read.map(|_| false),
    }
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

    let mut objects = match missing_tables(tx, databases, survey, needs_once).await? {
        Ok(tables) => tables,
        Err(reason) => return Ok(InstallOutcome::Refused(reason)),
    };
    let schema = survey.hidden_schema.clone().filter(|_| survey.function != NAME);
    objects.push((NAME, DEFINITION.to_owned(), schema));
    forget_tables(databases);

    let separately = outside::within_time_limit(async {
        let mut own = outside::begin(databases, survey).await?;
        let installed = create(&mut *own, ensemble, &objects).await.ok()?;
        own.commit().await.ok().map(|()| installed)
    });
    if let Some(InstallOutcome::Busy) = separately.await {
        return Ok(InstallOutcome::Busy);
    }

    // If the caller's transaction has ended, this statement says so, whereas `create` would only miss its arguments.
    tx.query("SAVEPOINT zklock_install", &[]).await?;
    tx.query("RELEASE SAVEPOINT zklock_install", &[]).await?;

    // If the objects exist by now, this only makes the caller's backend notice them.
    create(tx, ensemble, &objects).await
}

/// Returns each table that the call needs and lacks, or the reason why one of them
/// must not be created.
async fn missing_tables(
    tx: &mut dyn DynTransaction,
    databases: &Databases,
    survey: &Survey,
    needs_once: bool,
) -> Result<Result<Vec<Object>, String>, SqlError> {
    let state = databases.pool_states().of_joined(databases.pool::<Postgres>().as_ref());
    let mut tx = OnTransaction(tx);
    let query = format!("SELECT new AS value FROM ({}) tables WHERE new IS NOT NULL", find_tables_sql(None));
    // Without a schema the function is missing too, and `install.sql` reports that it cannot be created.
    let Some(schema) = tx.run(Read(query)).await? else { return Ok(Ok(Vec::new())) };

    // All tenants share a fence table beside the lock tables, but the search path decides where their keys are stored.
    let fence = (!survey.has_fence_table).then_some((Table::Fence, survey.hidden_schema.as_ref()));
    let once = (needs_once && !survey.has_once_table).then_some((Table::Once, None));
    let mut tables = Vec::new();
    for (table, hidden) in fence.into_iter().chain(once) {
        match state
            .guarded_definition(&mut tx, table, hidden.unwrap_or(&schema), table.definition::<Postgres>())
            .await?
        {
            Ok(definition) => tables.push((table.name(), definition, hidden.cloned())),
            Err(reason) => return Ok(Err(reason)),
        }
    }
    Ok(Ok(tables))
}

/// Creates those of `objects` that are missing. A new fence table gets the floor row of `store`.
async fn create(
    tx: &mut dyn DynTransaction,
    store: Ensemble,
    objects: &[Object],
) -> Result<InstallOutcome, SqlError> {
    let pass_arguments = format!(
        "SELECT left(set_config('zklock.install', json_build_object('schema', found.new, \
         'objects', $1::text::json, 'store', $2::text)::text, true), 0) AS value FROM ({}) found",
        find_tables_sql(None)
    );
    let store = hex::encode(store.to_bytes());
    tx.query(&pass_arguments, &[&serde_json::json!(objects).to_string(), &store]).await?;

    tx.query(include_str!("install.sql"), &[]).await?;
    let result = tx.query("SELECT current_setting($1::text) AS value", &["zklock.install"]).await?;
    Ok(match result.as_deref().ok_or_else(unexpected_reply)? {
        "done" => InstallOutcome::Done,
        "busy" => InstallOutcome::Busy,
        message => InstallOutcome::Refused(message.to_owned()),
    })
}
