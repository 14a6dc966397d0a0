//! Limits the round trips that an uncontended call adds to the transaction of its caller.

use std::{any::Any, sync::PoisonError};

use sqlx::{Connection as _, PgConnection, pool::PoolOptions};
use zklock::{Locks, zk_lock};
use zklock_fixtures::{Outcome, Problem, patient};

use super::{Database, costs::tap, create, payer::Connection};

const ON_POSTGRES: &[(Owner, Form, usize)] = &[
    (Owner::Zklock, Form::Joined, 6),
    (Owner::Zklock, Form::JoinedOnNewPath, 7),
    (Owner::Application, Form::Joined, 6),
    (Owner::Application, Form::UntilCommit, 1),
    (Owner::Application, Form::UntilCommitOnce, 7),
];

/// A new path takes five of its round trips on a second connection. The last is a ping that the call does not await.
const ON_MARIADB: &[(Owner, Form, usize)] = &[
    (Owner::Zklock, Form::Joined, 4),
    (Owner::Zklock, Form::JoinedOnNewPath, 10),
    (Owner::Zklock, Form::UntilCommit, 4),
];

/// The party that begins the transaction.
#[derive(Clone, Copy, Debug)]
enum Owner {
    Zklock,
    Application,
}

#[derive(Clone, Copy, Debug)]
enum Form {
    Joined,
    JoinedOnNewPath,
    UntilCommit,
    UntilCommitOnce,
}

#[zk_lock(path = "/orders", locks = locks, transactional(isolation = "read committed"))]
async fn order(
    locks: &Locks,
    body: impl AsyncFnOnce(&mut Connection) -> Outcome<usize>,
    #[tx] tx: &mut Connection,
) -> Outcome<usize> {
    body(tx).await
}

#[zk_lock(path = "/accounts/{account}", locks = locks, transactional)]
async fn joined(locks: &Locks, account: u32, #[tx(join)] _tx: &mut Connection) -> Result<(), Problem> {
    Ok(())
}

#[zk_lock(path = "/accounts/0", once(name = "pay_once", key = "{key}"), locks = locks, until_commit = tx)]
async fn pay_once(locks: &Locks, key: u32, tx: &mut PgConnection) -> Result<u32, Problem> {
    Ok(key)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_in_an_open_transaction_needs_few_round_trips() -> Outcome {
    let (url, _server) = create().await?;
    let is_mariadb = url.starts_with("mysql");
    let (tapped, sent) = tap(&url).await?;
    // MySQL offers TLS by default, which would hide the statements.
    let tapped = tapped + if is_mariadb { "?ssl-mode=disabled" } else { "" };
    let pool = PoolOptions::<Database>::new().max_connections(1).connect(&tapped).await?;
    let locks = patient(&url).default_timeout(std::time::Duration::from_mins(1)).pool(pool.clone()).await?;
    sqlx::raw_sql(zklock::once_table_sql::<Database>()).execute(&pool).await?;
    let round_trips = || sent.lock().unwrap_or_else(PoisonError::into_inner).0;

    let count = async |form, number, tx: &mut Connection| {
        let before = round_trips();
        match form {
            Form::Joined => joined(&locks, 0, &mut *tx).await?,
            Form::JoinedOnNewPath => joined(&locks, number, &mut *tx).await?,
            Form::UntilCommit => drop(locks.mutex("/accounts/0").until_commit(tx).await?),
            Form::UntilCommitOnce => {
                let on_postgres = (tx as &mut dyn Any).downcast_mut().ok_or("this form needs PostgreSQL")?;
                pay_once(&locks, number, on_postgres).await?;
            }
        }
        // A call can leave a statement in sqlx's queue, for which the caller's next statement would wait.
        tx.flush().await?;
        Outcome::Ok(round_trips() - before)
    };

    // The first calls also create tables and rows, so the cheapest call of each form counts.
    let limits = if is_mariadb { ON_MARIADB } else { ON_POSTGRES };
    let mut costs = vec![usize::MAX; limits.len()];
    for number in 1..10 {
        for (&(owner, form, _), cheapest) in limits.iter().zip(&mut costs) {
            let cost = match owner {
                Owner::Zklock => Box::pin(order(&locks, async |tx| count(form, number, tx).await)).await?,
                Owner::Application => {
                    let mut tx = pool.begin().await?;
                    let cost = count(form, number, &mut tx).await?;
                    tx.commit().await?;
                    cost
                }
            };
            *cheapest = cost.min(*cheapest);
        }
    }

    assert!(
        costs.iter().zip(limits).all(|(cost, (.., limit))| cost <= limit),
        "{costs:?} exceeds {limits:?}"
    );
    Ok(())
}
