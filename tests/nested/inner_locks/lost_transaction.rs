//! After a conflict in a joined call has ended the outer transaction, an outer body that ignores the error commits nothing.

use std::time::Duration;

use tokio::sync::Barrier;
use zklock::{
    Error, Locks,
    sqlx::{self, AssertSqlSafe, MySql, MySqlConnection, Transaction},
};
use zklock_fixtures::{Outcome, Problem, patient, soon};

use super::{Called, mariadb_url, read_committed};

/// Where two checkouts deadlock.
#[derive(Clone, Copy, Debug)]
enum Conflict {
    InBody,
    InNestedBody,
    InBodyWithKey,
    InBodyWithTransaction,
    /// The body ignores the error of its statement, so zklock cannot confirm the conflict.
    IgnoredByBody,
}

async fn spend(budget: u32, tx: &mut MySqlConnection) -> Called {
    let update = format!("UPDATE budgets SET points = points - 1 WHERE id = {budget}");
    Ok(sqlx::raw_sql(AssertSqlSafe(update)).execute(tx).await.map(drop)?)
}

/// Awards an optional bonus to `customer` from one of two budgets.
async fn award(
    locks: &Locks,
    conflict: Conflict,
    customer: u32,
    budget: u32,
    tx: &mut MySqlConnection,
) -> Called {
    let lock = || locks.mutex(format!("/bonus/{customer}"));
    let body = async |tx: &mut MySqlConnection| spend(budget, tx).await;
    match conflict {
        Conflict::InBody => lock().transaction_on(tx, body).await,
        Conflict::InNestedBody => {
            lock()
                .transaction_on(tx, async |tx: &mut MySqlConnection| lock().transaction_on(tx, body).await)
                .await
        }
        Conflict::InBodyWithKey => lock().once("award", format!("{customer} {budget}")).run(tx, body).await,
        Conflict::InBodyWithTransaction => award_in_transaction(locks, customer, budget, tx).await,
        Conflict::IgnoredByBody => {
            lock().transaction_on(tx, async |tx: &mut MySqlConnection| body(tx).await.or(Ok(()))).await
        }
    }
}

#[zklock::zk_lock(path = "/bonus/{customer}", locks = locks, transactional)]
async fn award_in_transaction(
    locks: &Locks,
    customer: u32,
    budget: u32,
    #[tx(join)] tx: &mut Transaction<'_, MySql>,
) -> Called {
    spend(budget, tx).await
}

/// Makes further optional calls, none of which may use up the error that is meant for the COMMIT.
async fn go_on(locks: &Locks, tx: &mut MySqlConnection) {
    let nothing = async |_: &mut MySqlConnection| Called::Ok(());
    for _ in 0..2 {
        assert!(locks.mutex("/later").transaction_on(&mut *tx, nothing).await.is_err());
    }
    assert!(locks.mutex("/later").until_commit(&mut *tx).await.is_err());
    let _taken = locks.mutex("/taken").ignore_transactions().acquire().await.unwrap();
    assert!(locks.mutex("/taken").wait(Duration::ZERO).once("later", "key").run(tx, nothing).await.is_err());
}

async fn check(conflict: Conflict, goes_on: bool) -> Outcome {
    let pool = read_committed::connect(&mariadb_url().await?).await?;
    let tables = "CREATE TABLE orders (id int); CREATE TABLE budgets (id int PRIMARY KEY, points int); \
                  INSERT INTO budgets VALUES (1, 100), (2, 100)";
    for sql in [tables, zklock::once_table_sql::<MySql>(), zklock::fence_table_sql::<MySql>()] {
        sqlx::raw_sql(sql).execute(&pool).await?;
    }
    let (locks, both) = (patient("memory:").pool(pool.clone()).await?, Barrier::new(2));
    let check_out = async |customer: u32| {
        let body = async |tx: &mut MySqlConnection| {
            sqlx::raw_sql("INSERT INTO orders VALUES (1)").execute(&mut *tx).await?;
            award(&locks, conflict, customer, customer, tx).await?;
            both.wait().await;
            if award(&locks, conflict, customer, 3 - customer, tx).await.is_err() && goes_on {
                go_on(&locks, tx).await;
            }
            Called::Ok(())
        };
        Box::pin(locks.mutex(format!("/carts/{customer}")).transaction(body)).await
    };
    let commits = soon("both checkouts", Box::pin(async { tokio::join!(check_out(1), check_out(2)) })).await;
    let ((Err(Problem::Lock(error)), Ok(())) | (Ok(()), Err(Problem::Lock(error)))) = commits else {
        panic!("{conflict:?}, {goes_on}: {commits:?}")
    };
    assert!(matches!(error, Error::TransactionEnded { .. }), "{conflict:?}, {goes_on}: {error}");

    // No connection of the pool may keep the error.
    let mut transactions = Vec::new();
    for _ in 0..pool.size() {
        let mut tx = pool.begin().await?;
        assert_eq!(sqlx::raw_sql("SELECT * FROM orders").fetch_all(&mut *tx).await?.len(), 1);
        transactions.push(tx);
    }
    Ok(())
}

#[tokio::test]
async fn g12_the_commit_of_a_lost_transaction_fails() -> Outcome {
    use Conflict::{IgnoredByBody, InBody, InBodyWithKey, InBodyWithTransaction, InNestedBody};
    for conflict in [InBody, InNestedBody, InBodyWithKey, InBodyWithTransaction, IgnoredByBody] {
        check(conflict, false).await?;
    }
    Ok(())
}

#[tokio::test]
async fn g12_later_calls_do_not_let_a_lost_transaction_commit() -> Outcome {
    check(Conflict::InBody, true).await?;
    check(Conflict::IgnoredByBody, true).await
}
