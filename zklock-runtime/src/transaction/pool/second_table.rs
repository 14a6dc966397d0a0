//! Keeps a call from creating `zklock_fence` or `zklock_once` in a second schema of a PostgreSQL database.

use std::{any::Any, sync::Arc, time::Duration};

use sqlx::{
    Connection, PgPool, Pool, Row,
    postgres::{PgConnectOptions, PgPoolOptions},
    raw_sql,
};
use uuid::Uuid;

use super::{create_table::Table, state::PoolState};
use crate::{
    boxed::boxed,
    store::postgres::{
        new_tables::{BLOCK_QUOTE, check_single, is_fixed_to, refusal},
        statements::Quoted,
    },
    transaction::driver::{
        Driver,
        statements::{
            Statement::{self, Read},
            Statements,
        },
    },
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

impl PoolState {
    /// Returns the statements that create `table` in the quoted `schema`, given its `definition`. The inner error
    /// says why the table must not be created.
    pub(crate) async fn guarded_definition<S: Statements>(
        &self,
        connection: &mut S,
        table: Table,
        schema: &str,
        definition: &str,
    ) -> Result<Result<String, String>, S::Error> {
        // The name of the schema will be placed inside the block, and must not end it.
        let definition = definition.replace(BLOCK_QUOTE, &format!("$zklock{}$", Uuid::new_v4().simple()));
        let name = table.name();

        let login_path = "SELECT reset_val AS value FROM pg_settings WHERE name = 'search_path'";
        let login_path = connection.run(Read(login_path.to_owned())).await?;
        if login_path.is_some_and(|path| is_fixed_to(&path, schema)) {
            return Ok(Ok(definition));
        }

        let Some(others) = connection.run(other_schemas(name, schema)).await? else {
            return Ok(Ok(format!("{definition}; {}", check_single(name))));
        };

        let pool_path = match &self.template {
            Some(template) => template.read("SHOW search_path").await.map_err(S::wrap)?,
            None => None,
        };
        if pool_path.is_some_and(|path| is_fixed_to(&path, schema)) {
            return Ok(Ok(definition));
        }
        Ok(Err(refusal(name, schema, &others)))
    }

    /// Returns the other schemas that have a `zklock_once`, unless a new connection of the pool finds the qualified
    /// `table`.
    pub(crate) async fn rivals_of<DB: Driver>(
        &self,
        connection: &mut DB::Connection,
        table: &str,
    ) -> sqlx::Result<Option<String>> {
        const SEARCH_PATH: &str = "SELECT current_setting('search_path') AS value";
        const SCHEMA_AND_PATH: &str = "SELECT concat((SELECT relnamespace::regnamespace FROM pg_class \
            WHERE oid = to_regclass('zklock_once')), ' ', current_setting('search_path'))";

        let Some((schema, name)) = table.rsplit_once('.') else { return Ok(None) };
        let others = DB::run_statement(connection, other_schemas(name, schema)).await?;
        let (Some(_), Some(template)) = (&others, &self.template) else { return Ok(others) };

        let found = template.read(SCHEMA_AND_PATH).await?.unwrap_or_default();
        let Some(usual_path) = found.strip_prefix(&format!("{schema} ")) else { return Ok(others) };

        // If the same path leads elsewhere on `connection`, its transaction has just created the other table.
        let own_path = DB::run_statement(connection, Read(SEARCH_PATH.to_owned())).await?;
        Ok(others.filter(|_| own_path.as_deref() == Some(usual_path)))
    }
}

/// Returns a statement that lists the schemas with the table `name`, apart from the quoted `schema`.
fn other_schemas(name: &str, schema: &str) -> Statement {
    Read(format!(
        "SELECT string_agg(schema, ', ') AS value FROM (SELECT relnamespace::regnamespace::text AS schema \
         FROM pg_class WHERE relname = '{name}' AND relpersistence <> 't' ORDER BY 1 LIMIT 10) found \
         WHERE schema <> {} HAVING count(*) > 0",
        Quoted(schema)
    ))
}

/// The hooks and the address of a pool, without its connections.
pub(crate) struct PoolTemplate {
    options: PgPoolOptions,
    address: Arc<PgConnectOptions>,
}

impl PoolTemplate {
    /// Returns `None` for a pool of another database.
    pub(crate) fn of<DB: sqlx::Database>(pool: &Pool<DB>) -> Option<Self> {
        let pool: &PgPool = (pool as &dyn Any).downcast_ref()?;
        Some(Self { options: pool.options().clone(), address: pool.connect_options() })
    }

    /// Returns the text that `query` yields after the pool's `after_connect` hook has run outside any request.
    ///
    /// The hook runs in a task of its own, where it cannot see a tenant in a task-local value. The result is `None`
    /// if the hook panics there.
    async fn read(&self, query: &'static str) -> sqlx::Result<Option<String>> {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return Ok(None) };
        let options = self.options.clone().min_connections(0).max_connections(1);
        let pool = options.acquire_timeout(CONNECT_TIMEOUT).connect_lazy_with((*self.address).clone());

        let read = runtime.spawn(boxed(async move {
            let mut connection = pool.acquire().await?.detach();
            let row = raw_sql(query).fetch_one(&mut connection).await;
            let _ = connection.close().await;
            row?.try_get(0)
        }));
        read.await.ok().transpose()
    }
}
