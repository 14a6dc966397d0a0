use std::time::Duration;

use zklock::{
    Error,
    sqlx::{self, Connection as _},
    zk_lock,
};
use zklock_fixtures::{
    Outcome, Problem,
    empty::mariadb as empty_database,
    shop::{LONG, Then, number, run, write_and},
    soon,
};
use zklock_testkit::{MariaDb as Server, Request};

use self::{
    account::{open, open_with_timeout, own, own_once},
    outer::in_transaction,
};

mod abandoned;
#[path = "../../../common/account.rs"]
mod account;
mod blocked_claims;
mod blocked_repeats;
mod checked_pool;
mod conflicts;
mod dead_connections;
mod distant;
mod ended_transactions;
mod failed_checks;
mod ignored_deadlock;
#[path = "../../../common/inner.rs"]
mod inner;
mod inner_deadlocks;
mod interrupted;
mod outer;
mod repeats;
mod retry_broken;
mod retry_deadlocks;
mod retry_innodb;
mod session_settings;
mod stuck;

type Database = sqlx::MySql;
type Connection = sqlx::MySqlConnection;
type Shop = zklock_fixtures::Shop<Database>;

/// A statement with which the server ends the connection that sends it, as it does in a shutdown.
const DISCONNECT: &str = "KILL CONNECTION_ID()";

/// A long rollback outlasts the grace period, so its connection is killed. The proof must therefore not wait
/// for the undoing, which a dirty read shows not to have begun.
#[tokio::test]
async fn g06_a_rollback_is_proven_before_anything_is_undone() -> Outcome {
    for has_nested_transaction in [false, true] {
        let shop = open_with_timeout(Duration::from_secs(5)).await?;
        let mut observer = shop.direct.acquire().await?.detach();
        run(&mut observer, "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED").await?;

        let last_step_of_proof = shop.proxy().hold_reply("SHOW WARNINGS", 2);
        let observe = async {
            last_step_of_proof.fired().await?;
            let rows = number(&mut observer, "SELECT count(*) FROM orders WHERE id = 1").await?;
            shop.proxy().drop_request(Request::Rollback, 1);
            last_step_of_proof.release();
            Outcome::Ok(rows)
        };
        let call = async {
            if has_nested_transaction {
                own_once(&shop, 1, Then::Await).await
            } else {
                own(&shop, 1, Then::Await).await
            }
        };
        let (result, rows) = tokio::join!(call, observe);

        assert_eq!(rows?, 1);
        assert!(matches!(result, Err(Problem::Lock(Error::Overrun { rolled_back: true, .. }))), "{result:?}");
        assert!(!shop.is_written(1).await?);
    }
    Ok(())
}

#[zk_lock(path = "/account", retry = 1, timeout = LONG, locks = shop.locks, transactional(pool = shop.pool))]
async fn pay_with_retry(shop: &Shop, #[tx] _tx: &mut Connection) -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn an_interrupted_call_with_retry_leaves_autocommit_on() -> Outcome {
    let shop = open().await?;
    let interruption = shop.proxy().interrupt("SESSION autocommit = 0", 1, 0);
    pay_with_retry(&shop).await?;
    assert!(interruption.has_fired());

    run(&mut *shop.pool.acquire().await?, "INSERT INTO orders (id) VALUES (1)").await?;
    assert!(shop.is_written(1).await?, "the write was not committed");
    Ok(())
}

/// In sqlx 0.9.1, a nested `begin` that fails rolls back twice, which ends the whole transaction.
#[zk_lock(path = "/order", timeout = LONG, locks = shop.locks, until_commit = tx)]
async fn fail_to_begin(shop: &Shop, tx: &mut Connection) -> Result<(), Problem> {
    let savepoint = shop.proxy().interrupt("SAVEPOINT _sqlx_savepoint_1", 1, 0);
    let result = tx.begin().await.map(drop);
    assert!(savepoint.has_fired());
    Ok(result?)
}

#[tokio::test]
async fn g12_an_enclosing_call_cannot_write_after_a_rollback_by_the_driver() -> Outcome {
    let shop = open().await?;
    let ignore_errors = async |tx: &mut Connection| {
        let result = Box::pin(fail_to_begin(&shop, tx)).await;
        assert!(matches!(result, Err(Problem::Database(_))), "{result:?}");
        for _ in 0..4 {
            drop(write_and(tx, 1, Then::Return).await);
        }
        Ok(())
    };

    let result = soon("the call", Box::pin(in_transaction(&shop, ignore_errors))).await;
    assert!(result.is_err() && !shop.is_written(1).await?, "{result:?}");
    Ok(())
}
