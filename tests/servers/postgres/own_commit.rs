//! The server refuses a body's own COMMIT.

use zklock::{
    Error, Locks,
    sqlx::{self, Executor as _, PgConnection, PgPool},
    zk_lock,
};
use zklock_fixtures::{patient, with_long_limits};

use super::{Outcome, database, pooled};

const REFUSAL: &str = "zklock has refused a COMMIT in the body";

/// Writes one half of a payment, runs a script, and writes the other half.
#[derive(Clone, Copy, Debug)]
struct Body {
    script: &'static str,
    ignores_errors: bool,
}

impl Body {
    async fn run(self, tx: &mut PgConnection) -> Outcome {
        for statement in ["INSERT INTO halves VALUES (1)", self.script, "INSERT INTO halves VALUES (2)"] {
            let result = tx.execute(statement).await;
            if !self.ignores_errors {
                result?;
            }
        }
        Ok(())
    }
}

#[zk_lock(path = "/orders", locks = locks, transactional)]
async fn fenced(locks: &Locks, body: Body, #[tx] tx: &mut PgConnection) -> Outcome {
    body.run(tx).await
}

#[zk_lock(path = "/orders", locks = locks, transactional(unfenced))]
async fn unfenced(locks: &Locks, body: Body, #[tx] tx: &mut PgConnection) -> Outcome {
    body.run(tx).await
}

#[zk_lock(
    path = "/orders",
    once(name = "keyed", skip(body)),
    retry = 1,
    locks = locks,
    transactional(isolation = "serializable")
)]
async fn keyed(locks: &Locks, body: Body, #[tx] tx: &mut PgConnection) -> Outcome {
    body.run(tx).await
}

#[zk_lock(path = "/carts", fair = false, locks = locks, transactional)]
async fn unfair(locks: &Locks, body: Body, #[tx] tx: &mut PgConnection) -> Outcome {
    body.run(tx).await
}

#[zklock::transactional(locks = locks)]
async fn without_lock(locks: &Locks, body: Body, #[tx] tx: &mut PgConnection) -> Outcome {
    body.run(tx).await
}

#[zk_lock(path = "/prices", write, locks = locks, transactional)]
async fn writer(locks: &Locks, body: Body, #[tx] tx: &mut PgConnection) -> Outcome {
    body.run(tx).await
}

#[zk_lock(path = "/prices", read, retry = 1, locks = locks, transactional(unfenced))]
async fn reader(locks: &Locks, body: Body, #[tx] tx: &mut PgConnection) -> Outcome {
    body.run(tx).await
}

#[zk_lock(path = "/exports", permits = 3, retry = 1, locks = locks, transactional(unfenced))]
async fn shared(locks: &Locks, body: Body, #[tx] tx: &mut PgConnection) -> Outcome {
    body.run(tx).await
}

#[zk_lock(path = "/exports", permits = 3, once(name = "shared", skip(body)), locks = locks, transactional(unfenced))]
async fn shared_and_keyed(locks: &Locks, body: Body, #[tx] tx: &mut PgConnection) -> Outcome {
    body.run(tx).await
}

async fn create_table() -> Outcome<(String, PgPool)> {
    let (_, url) = database().await?;
    let pool = PgPool::connect(&url).await?;
    pool.execute("CREATE TABLE halves (half int); GRANT ALL ON halves TO PUBLIC").await?;
    Ok((url, pool))
}

async fn halves(pool: &PgPool) -> Outcome<i64> {
    Ok(sqlx::query_scalar("SELECT count(*) FROM halves").fetch_one(pool).await?)
}

#[tokio::test]
async fn g12_a_body_that_sends_commit_commits_nothing() -> Outcome {
    const SCRIPTS: [&str; 4] = [
        "BEGIN; INSERT INTO halves VALUES (3); COMMIT",
        "END",
        "COMMIT AND CHAIN",
        "SAVEPOINT s; ROLLBACK TO s; RESET ALL; SET ROLE pg_monitor; COMMIT",
    ];

    for has_pooler in [false, true] {
        let (url, pool) = create_table().await?;
        let (store, connections) =
            if has_pooler { ("memory:", pooled(&url).await?) } else { (&*url, pool.clone()) };
        let locks = &with_long_limits(store).pool(connections).await?;
        for body in SCRIPTS
            .iter()
            .flat_map(|script| [false, true].map(|ignores_errors| Body { script, ignores_errors }))
        {
            let results = [
                Box::pin(fenced(locks, body)).await,
                Box::pin(unfenced(locks, body)).await,
                Box::pin(keyed(locks, body)).await,
                Box::pin(unfair(locks, body)).await,
                Box::pin(without_lock(locks, body)).await,
                Box::pin(writer(locks, body)).await,
                Box::pin(shared(locks, body)).await,
                Box::pin(shared_and_keyed(locks, body)).await,
            ];

            assert_eq!(halves(&pool).await?, 0, "{body:?}");
            for result in results {
                let error = result.unwrap_err();
                assert!(body.ignores_errors || error.to_string().contains(REFUSAL), "{body:?}: {error}");
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_body_may_keep_a_cursor_but_not_close_the_guard() -> Outcome {
    let (_, pool) = create_table().await?;
    let locks = patient("memory:").pool(pool.clone()).await?;
    let body = |script| Body { script, ignores_errors: false };

    let error: Error = fenced(&locks, body("CLOSE ALL")).await.unwrap_err().downcast()?;
    assert!(error.to_string().contains("`CLOSE ALL`"), "{error}");
    assert!(!error.is_retryable() && !error.may_have_committed(), "{error}");
    assert_eq!(halves(&pool).await?, 0);

    fenced(&locks, body("DECLARE report CURSOR WITH HOLD FOR SELECT half FROM halves")).await?;
    assert_eq!(halves(&pool).await?, 2);
    Ok(())
}

#[tokio::test]
async fn g14_a_body_that_closes_the_guard_and_commits_is_not_replayed() -> Outcome {
    for script in ["CLOSE ALL; COMMIT", "CLOSE ALL; COMMIT AND CHAIN", "CLOSE ALL; COMMIT; SELECT 1 / 0"] {
        let (_, pool) = create_table().await?;
        let locks = patient("memory:").pool(pool.clone()).await?;
        let call = |script| Box::pin(keyed(&locks, Body { script, ignores_errors: false }));
        call(script).await.unwrap_err();
        let committed = halves(&pool).await?;

        let error: Error = call("SELECT").await.unwrap_err().downcast()?;

        assert!(matches!(error, Error::TransactionEnded { .. }), "{script}: {error}");
        assert_eq!(halves(&pool).await?, committed, "{script}");
    }
    Ok(())
}

/// Such a call has no guard cursor, so the server accepts the COMMIT.
#[tokio::test]
async fn g12_a_reader_that_commits_is_neither_repeated_nor_called_rolled_back() -> Outcome {
    const SCRIPTS: [&str; 5] = [
        "COMMIT",
        "COMMIT AND CHAIN",
        "COMMIT; BEGIN",
        "COMMIT; BEGIN; DO $$ BEGIN RAISE serialization_failure; END $$",
        "COMMIT; SELECT pg_terminate_backend(pg_backend_pid())",
    ];

    for has_pooler in [false, true] {
        let (url, pool) = create_table().await?;
        let connections = if has_pooler { pooled(&url).await? } else { pool.clone() };
        let locks = with_long_limits(&url).pool(connections).await?;
        for script in SCRIPTS {
            for ignores_errors in [false, true] {
                let body = Body { script, ignores_errors };
                let error = Box::pin(reader(&locks, body)).await.unwrap_err();

                let runs = pool.execute("DELETE FROM halves WHERE half = 1").await?.rows_affected();
                assert_eq!(runs, 1, "{body:?}: {error}");
                match error.downcast_ref::<Error>() {
                    Some(error) => {
                        assert!(error.may_have_committed() && !error.is_retryable(), "{body:?}: {error}");
                    }
                    None => assert!(!ignores_errors, "{body:?}: {error}"),
                }
            }
        }
    }
    Ok(())
}
