//! Payments from one very busy account. Each instance of the service collects the payments that wait
//! for the account, and applies them together, with one lock and one commit.
//!
//! These payments have no idempotency keys, so a client that repeats one pays twice. `once` does not fit,
//! because a repeat arrives in another batch. A real service stores each payment's key in `apply`.
//!
//! ```sh
//! DATABASE_URL=postgres://localhost/shop cargo run --example hot_account --features postgres
//! ```

use std::sync::Arc;

use anyhow::anyhow;
use tokio::sync::{mpsc, oneshot};
use zklock::{
    Locks,
    sqlx::{self, PgConnection, PgPool},
    zk_lock,
};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let pool = PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    let schema = "CREATE TABLE IF NOT EXISTS hot_accounts (id bigint PRIMARY KEY, cents bigint NOT NULL);
                  INSERT INTO hot_accounts VALUES (1, 1000) ON CONFLICT DO NOTHING";
    sqlx::raw_sql(schema).execute(&pool).await?;
    let locks = Locks::database(pool).await?;
    let account = Account::open(locks.clone(), 1);
    println!("{:?}", tokio::join!(account.pay(300), account.pay(5000), account.pay(200)));
    locks.close().await;
    Ok(())
}

/// The balance after a committed payment, or `None` if the account could not cover the payment. All
/// payments of a failed transaction get the same error, which may be `zklock::Error::CommitUnknown`.
type Outcome = Result<Option<i64>, Arc<anyhow::Error>>;
type Payment = (u32, oneshot::Sender<Outcome>);

#[derive(Clone)]
pub(crate) struct Account(mpsc::Sender<Payment>);

impl Account {
    /// Starts the task that applies the payments. It ends when the last clone of the `Account` is dropped.
    pub(crate) fn open(locks: Locks, id: i64) -> Self {
        let (sender, mut waiting) = mpsc::channel::<Payment>(1000);
        tokio::spawn(async move {
            let mut batch = Vec::new();
            while waiting.recv_many(&mut batch, 1000).await > 0 {
                let amounts = batch.iter().map(|(cents, _)| *cents).collect();
                // Reply only after the call has returned, because the commit can still fail.
                let balances = apply(&locks, id, amounts).await.map_err(Arc::new);
                for (index, (_, reply)) in batch.drain(..).enumerate() {
                    let _ = reply.send(balances.as_ref().map(|balances| balances[index]).map_err(Arc::clone));
                }
            }
        });
        Self(sender)
    }

    /// Pays `cents` from the account. Dropping the future does not cancel a payment that already waits.
    pub(crate) async fn pay(&self, cents: u32) -> Outcome {
        let (reply, outcome) = oneshot::channel();
        self.0
            .send((cents, reply))
            .await
            .map_err(|_| anyhow!("the account's task has ended; nothing was paid"))?;
        outcome.await.map_err(|_| anyhow!("the account's task has ended; the outcome is unknown"))?
    }
}

/// Returns the balance after each payment. A payment that is refused does not affect the others.
#[zk_lock(path = "/accounts/{id}", locks = locks, transactional)]
async fn apply(
    locks: &Locks,
    id: i64,
    amounts: Vec<u32>,
    #[tx] tx: &mut PgConnection,
) -> anyhow::Result<Vec<Option<i64>>> {
    let read = sqlx::query_scalar("SELECT cents FROM hot_accounts WHERE id = $1").bind(id);
    let mut balance: i64 = read.fetch_one(&mut *tx).await?;
    let mut balances = Vec::new();
    for cents in amounts {
        let left = balance.checked_sub(cents.into()).filter(|left| *left >= 0);
        balance = left.unwrap_or(balance);
        balances.push(left);
    }
    sqlx::query("UPDATE hot_accounts SET cents = $1 WHERE id = $2")
        .bind(balance)
        .bind(id)
        .execute(tx)
        .await?;
    Ok(balances)
}
