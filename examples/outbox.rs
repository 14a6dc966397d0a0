//! An outbox, which sends a message if and only if its transaction has committed.
//!
//! A rollback cannot recall an email, and a crash can lose the work of `after_commit`. `ship` therefore inserts its
//! message into a table, in the same transaction as its other writes. One instance is the leader, and sends the rows.
//!
//! The leader can crash after it has sent a message and before it has deleted the row. **A message can therefore
//! arrive twice,** and the receiver must recognize the repeat by its id. Messages can also arrive out of order.
//!
//! ```sh
//! DATABASE_URL=postgres://localhost/shop cargo run --example outbox --features postgres -- 42
//! ```

use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::{sleep, timeout};
use zklock::{
    Locks, Term,
    sqlx::{self, PgConnection, PgPool},
    zk_lock,
};

/// A message's id is random, because a sequence would reuse ids after a restore, and the receiver would then discard
/// new messages.
pub(crate) const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS shipments (order_id bigint PRIMARY KEY);
    CREATE TABLE IF NOT EXISTS outbox (
        id text PRIMARY KEY DEFAULT gen_random_uuid(),
        body text NOT NULL,
        due timestamptz NOT NULL DEFAULT now()
    );
    CREATE INDEX IF NOT EXISTS outbox_due ON outbox (due)";

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().init();
    let order = std::env::args().nth(1).context("pass the number of an order")?.parse()?;
    let pool = PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    sqlx::raw_sql(TABLES).execute(&pool).await?;
    let locks = Locks::database(pool.clone()).await?;

    // Every instance spawns the sender. zklock logs a failed term, and then starts another.
    tokio::spawn(locks.lead_with("/outbox", move |term| {
        let pool = pool.clone();
        async move { send_messages(&term, &pool, &Console).await }
    }));
    ship(&locks, order).await?;

    locks.drain_on_signal()?.await;
    locks.shutdown(Duration::from_secs(15)).await;
    Ok(())
}

#[zk_lock(path = "/orders/{order}", once(name = "ship", key = "{order}"), locks = locks, transactional)]
pub(crate) async fn ship(locks: &Locks, order: i64, #[tx] tx: &mut PgConnection) -> Result<()> {
    let message = format!("order {order} has been shipped");
    sqlx::query("INSERT INTO outbox (body) VALUES ($1)").bind(message).execute(&mut *tx).await?;
    sqlx::query("INSERT INTO shipments VALUES ($1)").bind(order).execute(tx).await?;
    Ok(())
}

/// Sends messages for one term. During a shutdown, it finishes the current message and returns.
pub(crate) async fn send_messages(term: &Term, pool: &PgPool, receiver: &impl Receiver) -> Result<()> {
    while !term.is_stopping() {
        // A term has no time limit, so a step that hung would otherwise stop the outbox for good.
        let has_found_one = timeout(Duration::from_secs(30), send_next(pool, receiver)).await??;

        if !has_found_one {
            tokio::select! {
                () = sleep(Duration::from_secs(1)) => {}
                () = term.stopping() => {}
            }
        }
    }
    Ok(())
}

/// Tries to send the message that has been due for the longest time. Returns `false` if no message is due.
async fn send_next(pool: &PgPool, receiver: &impl Receiver) -> Result<bool> {
    // The sender keeps no position in the table, because a row can commit later than a newer one.
    let next = "SELECT id, body FROM outbox WHERE due <= now() ORDER BY due LIMIT 1";
    let Some((id, body)) = sqlx::query_as::<_, (String, String)>(next).fetch_optional(pool).await? else {
        return Ok(false);
    };

    let reply = timeout(Duration::from_secs(10), receiver.deliver(&id, &body)).await;
    let statement = match reply.context("the receiver did not reply").flatten() {
        Ok(()) => "DELETE FROM outbox WHERE id = $1",
        // The message is postponed, so that one bad message cannot block the others.
        Err(error) => {
            tracing::warn!(id, "a message was not delivered: {error:#}");
            "UPDATE outbox SET due = now() + interval '1 minute' WHERE id = $1"
        }
    };
    sqlx::query(statement).bind(id).execute(pool).await?;
    Ok(true)
}

/// The client of a mail provider or a message broker, which must ignore an `id` that it has seen before.
pub(crate) trait Receiver: Sync {
    fn deliver(&self, id: &str, body: &str) -> impl Future<Output = Result<()>> + Send;
}

struct Console;

impl Receiver for Console {
    async fn deliver(&self, id: &str, body: &str) -> Result<()> {
        println!("message {id}: {body}");
        Ok(())
    }
}
