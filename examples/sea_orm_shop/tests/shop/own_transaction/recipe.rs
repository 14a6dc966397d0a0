use anyhow::ensure;
use tokio_postgres::{Client, Transaction};
use zklock::{Guard, zk_lock};

/// Run this once, in a migration.
pub(crate) const CREATE_FENCE: &str =
    "CREATE TABLE app_fence (path text PRIMARY KEY, ensemble text NOT NULL, token bytea NOT NULL)";

/// Stops the timer of a `transaction_timeout` above `$1` milliseconds. PostgreSQL does not move a
/// running timer when the setting is lowered.
const STOP_TIMER: &str = "
    SELECT set_config(name, '0', true) FROM pg_settings
     WHERE CASE WHEN name = 'transaction_timeout' THEN setting::int > $1::int END";

/// Lowers each time limit to `$1` milliseconds until the transaction ends.
const LIMIT: &str = "
    SELECT set_config(name, $1::int::text, true) FROM pg_settings
     WHERE CASE WHEN name IN ('statement_timeout', 'idle_in_transaction_session_timeout', 'transaction_timeout')
                THEN setting::int NOT BETWEEN 1 AND $1::int END";

/// Writes the token unless a newer holder has written one. The row stays locked until the
/// transaction ends, so the next holder waits for this transaction.
const FENCE: &str = "
    INSERT INTO app_fence AS fence (path, ensemble, token) VALUES ($1, $2, $3)
        ON CONFLICT (path) DO UPDATE SET token = EXCLUDED.token
     WHERE fence.ensemble = EXCLUDED.ensemble AND fence.token <= EXCLUDED.token";

/// Begins a transaction that is fenced by `guard` and limited to its remaining time.
pub(crate) async fn begin<'c>(client: &'c mut Client, guard: &Guard) -> anyhow::Result<Transaction<'c>> {
    let tx = client.transaction().await?;
    if let Some(remaining) = guard.remaining() {
        // Round up, because PostgreSQL takes 0 to mean no limit.
        let millis = i32::try_from(remaining.as_millis() + 1).unwrap_or(i32::MAX);
        tx.execute(STOP_TIMER, &[&millis]).await?;
        tx.execute(LIMIT, &[&millis]).await?;
    }
    fence(&tx, guard).await?;
    Ok(tx)
}

/// Makes later holders of the paths of `guard` wait until `tx` ends. Fails if one of them has
/// already written its token.
pub(crate) async fn fence(tx: &Transaction<'_>, guard: &Guard) -> anyhow::Result<()> {
    for (path, token) in guard.tokens() {
        let (ensemble, token) = (token.ensemble().to_string(), token.to_bytes());
        let rows = tx.execute(FENCE, &[&path.as_str(), &ensemble, &&token[..]]).await?;
        ensure!(rows == 1, "{path} has been fenced by a newer holder or by another lock store");
    }
    Ok(())
}

/// Commits `tx` if none of its statements has failed and the lock is still held.
pub(crate) async fn commit(tx: Transaction<'_>, guard: &Guard) -> anyhow::Result<()> {
    // After a failed statement, COMMIT rolls back and still reports success. This query fails instead.
    tx.batch_execute("SELECT 1").await?;
    guard.check()?;
    Ok(tx.commit().await?)
}

#[zk_lock(path = "/accounts/{id}", timeout = "30s")]
pub(crate) async fn deposit(
    client: &mut Client,
    id: i64,
    amount: i64,
    #[guard] guard: &Guard,
) -> anyhow::Result<()> {
    let tx = begin(client, guard).await?;
    let balance: i64 = tx.query_one("SELECT balance FROM accounts WHERE id = $1", &[&id]).await?.get(0);
    tx.execute("UPDATE accounts SET balance = $1 WHERE id = $2", &[&(balance + amount), &id]).await?;
    commit(tx, guard).await
}

/// Runs in its caller's transaction, which commits after this function has released its lock.
#[zk_lock(path = "/accounts/{id}", timeout = "30s")]
pub(crate) async fn debit(
    tx: &Transaction<'_>,
    id: i64,
    amount: i64,
    #[guard] guard: &Guard,
) -> anyhow::Result<()> {
    fence(tx, guard).await?;
    let balance: i64 = tx.query_one("SELECT balance FROM accounts WHERE id = $1", &[&id]).await?.get(0);
    tx.execute("UPDATE accounts SET balance = $1 WHERE id = $2", &[&(balance - amount), &id]).await?;
    Ok(())
}
