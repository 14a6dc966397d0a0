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
    transaction::driver::statements::{Statement::Read, Statements},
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

        let others = format!(
            "SELECT string_agg(schema, ', ') AS value FROM (SELECT relnamespace::regnamespace::text AS schema \
             FROM pg_class WHERE relname = '{name}' AND relpersistence <> 't' ORDER BY 1 LIMIT 10) found \
             WHERE schema <> {} HAVING count(*) > 0",
            Quoted(schema)
        );
        let Some(others) = connection.run(Read(others)).await? else {
            return Ok(Ok(format!("{definition}; {}", check_single(name))));
        };

        let pool_path = match &self.template {
            Some(template) => template.search_path().await.map_err(S::wrap)?,
            None => None,
        };
        if pool_path.is_some_and(|path| is_fixed_to(&path, schema)) {
            return Ok(Ok(definition));
        }
        Ok(Err(refusal(name, name.trim_start_matches("zklock_"), schema, &others)))
    }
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

    /// Returns the `search_path` that the pool's `after_connect` hook sets outside any request.
    ///
    /// The hook runs in a task of its own, where it cannot see a tenant in a task-local value. The result is `None`
    /// if the hook panics there.
    async fn search_path(&self) -> sqlx::Result<Option<String>> {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return Ok(None) };
        let options = self.options.clone().min_connections(0).max_connections(1);
        let pool = options.acquire_timeout(CONNECT_TIMEOUT).connect_lazy_with((*self.address).clone());

        let read = runtime.spawn(boxed(async move {
            let mut connection = pool.acquire().await?.detach();
            let row = raw_sql("SHOW search_path").fetch_one(&mut connection).await;
            let _ = connection.close().await;
            row?.try_get(0)
        }));
        read.await.ok().transpose()
    }
}
