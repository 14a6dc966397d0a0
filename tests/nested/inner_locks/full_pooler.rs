//! A lock that names no connection needs a second server connection, which a full pooler does not have.

use std::time::Duration;

use zklock::{
    Error, Locks,
    sqlx::{
        PgConnection,
        postgres::{PgConnectOptions, PgPoolOptions},
    },
};
use zklock_fixtures::{Outcome, Problem, patient};
use zklock_testkit::{PgBouncer, Postgres};

use super::{Called, postgres_url, unnamed};

/// Returns locks whose pool has one connection to a pooler with `pool_size` server connections.
async fn behind_pooler(pool_size: u32) -> Outcome<(Locks, PgBouncer)> {
    let pooler = PgBouncer::start(Postgres::shared().await?, pool_size).await?;
    let options = postgres_url().await?.parse::<PgConnectOptions>()?;
    let options = options.port(pooler.port()).statement_cache_capacity(0);
    let pool = PgPoolOptions::new().max_connections(1).connect_with(options).await?;
    Ok((patient("memory:").pool(pool).await?, pooler))
}

async fn order(locks: &Locks, body: impl AsyncFnOnce(&mut PgConnection) -> Called) -> Called {
    Box::pin(locks.mutex("/orders").timeout(Duration::from_secs(20)).transaction(body)).await
}

#[tokio::test]
async fn the_error_behind_a_full_pooler_names_cures_that_work() -> Outcome {
    let (locks, _pooler) = &behind_pooler(1).await?;
    let refused = order(locks, async |_| unnamed(locks).await).await;

    let Err(Problem::Lock(error @ Error::Database { .. })) = refused else { panic!("{refused:?}") };
    for cure in ["`pool_size`", "`until_commit`", "`ignore_transactions`"] {
        assert!(error.to_string().contains(cure), "{error}");
    }

    order(locks, async |tx| Ok(locks.mutex("/inner").until_commit(tx).await.map(drop)?)).await?;
    order(locks, async |_| Ok(locks.mutex("/inner").ignore_transactions().acquire().await.map(drop)?))
        .await?;

    let (locks, _pooler) = &behind_pooler(2).await?;
    Ok(order(locks, async |_| unnamed(locks).await).await?)
}
