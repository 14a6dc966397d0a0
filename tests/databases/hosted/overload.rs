//! Calls give up early only if a call that may wait as long has found all connections in use.

use std::time::{Duration, Instant};

use anyhow::Result;
use zklock::sqlx::postgres::PgPoolOptions;
use zklock_fixtures::PATIENCE;
use zklock_testkit::{Postgres, wait_until};

use super::{database, error_of, in_memory, touch};

const TIMEOUT: Duration = Duration::from_secs(2);

#[tokio::test]
async fn g13_only_an_equally_patient_call_shows_that_the_pool_is_overloaded() -> Result<()> {
    sheds_on_evidence("").await
}

#[tokio::test]
async fn g13_the_connection_limit_of_a_role_is_an_overload() -> Result<()> {
    sheds_on_evidence("ALTER ROLE APP CONNECTION LIMIT 1").await
}

async fn sheds_on_evidence(setup: &str) -> Result<()> {
    let (_, url) = database(Postgres::shared().await?, setup).await?;
    let pool = PgPoolOptions::new().max_connections(1).connect(&url).await?;
    let locks = in_memory(&pool).await?;
    let _only_connection = pool.acquire().await?;
    let waited = async |timeout| {
        let asked = Instant::now();
        assert!(error_of(touch(&locks, 0, timeout).await).is_retryable());
        asked.elapsed()
    };
    waited(TIMEOUT / 10).await;
    assert!(waited(TIMEOUT).await > TIMEOUT / 2);
    wait_until(PATIENCE, "an early refusal", async || waited(TIMEOUT).await < TIMEOUT / 2).await?;
    // Early refusals are no evidence, so a later call gets its whole wait again.
    let refusals = async { while waited(TIMEOUT).await < TIMEOUT / 2 {} };
    Ok(tokio::time::timeout(PATIENCE, refusals).await?)
}
