//! Limits the round trips that an uncontended call adds to the transaction of its caller.

use std::sync::PoisonError;

use sqlx::{Connection as _, pool::PoolOptions};
use zklock::{Locks, zk_lock};
use zklock_fixtures::{Outcome, Problem, patient};

use super::{Database, costs::tap, create, payer::Connection};

/// The order of the numbers in [`ON_POSTGRES`] and [`ON_MARIADB`].
const FORMS: [Form; 5] =
    [Form::Nested, Form::NestedOnNewPath, Form::Joined, Form::UntilCommit, Form::UntilCommitOnce];
const ON_POSTGRES: [usize; 5] = [6, 7, 8, 1, 7];
/// A new path takes five of its round trips on a second connection. The last is a ping that the call does not await.
const ON_MARIADB: [usize; 5] = [4, 10, 4, 4, 9];

#[derive(Clone, Copy)]
enum Form {
    /// A joined call in a transaction of zklock.
    Nested,
    NestedOnNewPath,
    /// A joined call in a transaction of the application.
    Joined,
    UntilCommit,
    UntilCommitOnce,
}

#[zk_lock(path = "/accounts/{account}", locks = locks, transactional(pool = outer))]
async fn joined(
    locks: &Locks,
    account: u32,
    outer: &mut Connection,
    #[tx] _tx: &mut Connection,
) -> Result<(), Problem> {
    Ok(())
}

#[zk_lock(path = "/accounts/0", once(name = "pay_once", key = "{key}"), locks = locks, until_commit = tx)]
async fn pay_once(locks: &Locks, key: u32, tx: &mut Connection) -> Result<u32, Problem> {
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
            Form::Nested | Form::Joined => joined(&locks, 0, tx).await?,
            Form::NestedOnNewPath => joined(&locks, number, tx).await?,
            Form::UntilCommit => drop(locks.mutex("/accounts/0").until_commit(tx).await?),
            Form::UntilCommitOnce => drop(pay_once(&locks, number, tx).await?),
        }
        // A call can leave a statement in sqlx's queue, for which the caller's next statement would wait.
        tx.flush().await?;
        Outcome::Ok(round_trips() - before)
    };

    // The first calls also create tables and rows, so the cheapest call of each form counts.
    let mut costs = [usize::MAX; 5];
    for number in 1..10 {
        for (form, cheapest) in FORMS.into_iter().zip(&mut costs) {
            let cost = if matches!(form, Form::Nested | Form::NestedOnNewPath) {
                let body = async |tx: &mut Connection| count(form, number, tx).await;
                locks.mutex("/orders").transaction(body).await?
            } else {
                let mut tx = pool.begin().await?;
                let cost = count(form, number, &mut tx).await?;
                tx.commit().await?;
                cost
            };
            *cheapest = cost.min(*cheapest);
        }
    }
    let limits = if is_mariadb { ON_MARIADB } else { ON_POSTGRES };
    assert!(costs.iter().zip(&limits).all(|(cost, limit)| cost <= limit), "{costs:?} exceeds {limits:?}");
    Ok(())
}
