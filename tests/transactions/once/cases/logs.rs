//! What a call with `once` writes to the log, and what it must keep out.

use std::time::Duration;

use tracing::Level;
use zklock::{Locks, SqlTransaction, sqlx, zk_lock};
use zklock_fixtures::{Outcome, Problem, alone, early_commit, log, until};

use super::{
    AGE, Connection, Database, Shop,
    outer::in_transaction,
    payments::{open, open_at},
};

#[zk_lock(
    path = "/kept",
    once(name = "until_commit", key = "{secret}", same = "{secret}"),
    locks = shop.locks,
    until_commit = tx
)]
async fn until_commit(shop: &Shop, secret: &str, tx: &mut impl SqlTransaction) -> Result<String, Problem> {
    Ok(secret.to_owned())
}

/// At this level, sqlx logs the text of every statement, as it does by default for a slow one.
#[tokio::test]
async fn no_statement_contains_a_key_a_same_value_or_a_result() -> Outcome {
    if !alone() {
        return Ok(());
    }
    log::start_at(Level::DEBUG);
    let body = async |_: &mut Connection| Ok::<_, Problem>("SECRET".to_owned());
    for is_in_database in [false, true] {
        let mut shop = open().await?;
        if is_in_database {
            shop.locks = Locks::database(shop.pool.clone()).default_timeout(None).default_wait(None).await?;
        }
        let call = |shop: &Shop, wait: Option<Duration>, key: &str| {
            let lock = shop.locks.mutex(if key == "sweeps" { "/sweeps" } else { "/vouchers" });
            lock.wait(wait).once("sell", key).same("SECRET").keep(Duration::from_hours(1))
        };
        // The calls find no record, then a valid one, and then an expired one.
        for is_expired in [false, false, true] {
            if is_expired {
                shop.run(AGE).await?;
            }
            assert_eq!(call(&shop, None, "SECRET").run(&shop.pool, body).await?, "SECRET");
            in_transaction(&shop.locks, async |tx| {
                assert_eq!(call(&shop, None, "joined SECRET").run(tx, body).await?, "SECRET");
                Ok(())
            })
            .await?;
            if is_in_database && <Database as sqlx::Database>::NAME == "PostgreSQL" {
                let mut tx = shop.pool.begin().await?;
                assert_eq!(call(&shop, None, "given SECRET").run(&mut tx, body).await?, "SECRET");
                assert_eq!(until_commit(&shop, "SECRET", &mut tx).await?, "SECRET");
                tx.commit().await?;
            }
        }
        let _held = shop.locks.mutex("/vouchers").acquire().await?;
        until("a replay without the lock", async || {
            call(&shop, Some(Duration::ZERO), "SECRET").run(&shop.pool, body).await.is_ok()
        })
        .await?;
        shop.run(AGE).await?;
        // The first call on another pool starts a sweep.
        let other = open_at(&shop.url).await?;
        call(&shop, None, "sweeps").run(&other.pool, body).await?;
        let expiring = "zklock_once WHERE expires_at IS NOT NULL";
        until("the sweep", async || shop.count(expiring).await.is_ok_and(|count| count == 1)).await?;
        other.pool.close().await;
    }
    assert_ne!(log::count(&["DELETE FROM", "zklock_once"]), 0);
    for secret in ["SECRET", "534543524554"] {
        assert_eq!(log::lines_with(&[secret]).first(), None);
    }
    Ok(())
}

#[tokio::test]
async fn the_search_of_the_runbook_finds_every_path_of_a_partly_committed_call() -> Outcome {
    const SEARCH: &str = "check the data";
    log::start();
    let shop = open().await?;
    for result in [Ok(()), Err(Problem::Own("declined"))] {
        let [from, to] = ["from", "to"].map(|side| format!("/{side}/{}", uuid::Uuid::new_v4()));
        let body = async move |tx: &mut Connection| {
            sqlx::raw_sql(early_commit::<Database>()).execute(tx).await?;
            result
        };
        let result = shop.locks.all([&*from, &*to]).once("transfer", &from).run(&shop.pool, body).await;
        let kind = if let Err(Problem::Lock(error)) = &result { error.kind() } else { "" };
        assert_eq!(log::count(&[SEARCH, &from, &to, kind]), 1, "{result:?}");
    }
    assert!(include_str!("../../../../docs/operating/runbook.md").contains(&format!("`{SEARCH}`")));
    Ok(())
}
