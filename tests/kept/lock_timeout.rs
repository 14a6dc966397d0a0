//! An operator's limit on the wait for a row does not limit the wait for a lock.

use std::time::Duration;

use futures_util::future::try_join_all;
use zklock::sqlx::{self, Postgres};

use crate::{
    joined, outer, postgres_url,
    support::{Outcome, patient},
};

#[tokio::test]
async fn g13_waits_for_several_short_transactions_may_exceed_the_lock_timeout() -> Outcome {
    let pool = sqlx::PgPool::connect(&postgres_url().await?).await?;
    let locks = &patient("memory:").pool(pool.clone()).await?;
    outer::<Postgres, _>(locks, async |tx| joined(locks, tx).await).await?;
    let calls = (0..8).map(async |_| -> Outcome {
        let mut tx = pool.begin_with("BEGIN; SET LOCAL lock_timeout = '500ms'").await?;
        joined(locks, &mut tx).await?;
        // The sleep stands for the rest of the transaction's work.
        tokio::time::sleep(Duration::from_millis(300)).await;
        Ok(tx.commit().await?)
    });
    try_join_all(calls).await.map(drop)
}
