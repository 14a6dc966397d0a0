use zklock::{Error, sqlx};
use zklock_fixtures::{Outcome, Problem, empty::postgres as empty_database, patient, shop::Then};
use zklock_testkit::{Postgres as Server, Rule};

use self::{
    account::{Form, call_in, open_with_locks_in_database, own},
    outer::in_transaction,
};

#[path = "../../../common/account.rs"]
mod account;
mod dead_connections;
mod distant;
mod failed_checks;
mod failed_cleanups;
#[path = "../../../common/inner.rs"]
mod inner;
mod interrupted;
mod late_breaks;
mod lost_savepoints;
mod outer;
mod repeats;
mod retry_broken;
mod retry_deadlocks;

type Database = sqlx::Postgres;
type Connection = sqlx::PgConnection;
type Shop = zklock_fixtures::Shop<Database>;

/// A statement with which the server ends the connection that sends it, as it does in a shutdown.
const DISCONNECT: &str = "SELECT pg_terminate_backend(pg_backend_pid())";

#[tokio::test]
async fn g12_a_rollback_that_keeps_failing_replaces_the_error_of_the_body() -> Outcome {
    let shop = open_with_locks_in_database().await?;
    let mut outer = shop.pool.begin().await?;
    let rules = [1, 2].map(|nth| shop.proxy().interrupt("ROLLBACK TO SAVEPOINT zklock_until_commit", nth, 0));

    let result = call_in(&shop, Form::UntilCommitOnce, &mut outer, 1, Then::Fail).await;
    assert!(rules.iter().all(Rule::has_fired));
    assert!(matches!(result, Err(Problem::Lock(Error::TransactionEnded { .. }))), "{result:?}");
    Ok(())
}

#[tokio::test]
async fn g14_a_repeat_that_cannot_release_its_savepoint_does_not_deny_the_first_commit() -> Outcome {
    let shop = open_with_locks_in_database().await?;
    let mut first = shop.pool.begin().await?;
    call_in(&shop, Form::UntilCommitOnce, &mut first, 1, Then::Return).await?;
    first.commit().await?;

    let mut outer = shop.pool.begin().await?;
    let release = shop.proxy().interrupt("RELEASE SAVEPOINT zklock_until_commit", 1, 0);
    let result = call_in(&shop, Form::UntilCommitOnce, &mut outer, 1, Then::Return).await;

    let Err(Problem::Lock(error)) = result else { panic!("{result:?}") };
    assert!(release.has_fired() && error.may_have_committed(), "{error}");
    Ok(())
}

#[tokio::test]
async fn g12_a_later_call_does_not_hide_an_interrupted_cleanup_from_commit() -> Outcome {
    let shop = open_with_locks_in_database().await?;
    let fail_twice = async |outer: &mut Connection| {
        let cleanup = shop.proxy().interrupt("RELEASE SAVEPOINT _sqlx", 1, 0);
        for then in [Then::Fail, Then::Return] {
            assert!(call_in(&shop, Form::Joined, outer, 1, then).await.is_err());
        }
        assert!(cleanup.has_fired());
        Ok(())
    };

    let mut outer = shop.pool.begin().await?;
    fail_twice(&mut outer).await?;
    assert!(outer.commit().await.is_err());

    assert!(Box::pin(in_transaction(&shop, fail_twice)).await.is_err());
    Ok(())
}

/// `Busy` would tell the application that it may commit. PostgreSQL would answer that COMMIT with a rollback, which
/// sqlx reports as a success.
#[tokio::test]
async fn g12_an_interrupted_search_for_held_paths_is_not_reported_as_busy() -> Outcome {
    let shop = open_with_locks_in_database().await?;
    let _guard = shop.locks.mutex("/account").ignore_transactions().acquire().await?;

    let mut outer = shop.pool.begin().await?;
    shop.locks.mutex("/other").until_commit(&mut outer).await?;
    let search = shop.proxy().interrupt("zklock.held", 1, 0);

    let result = call_in(&shop, Form::Joined, &mut outer, 1, Then::Return).await;
    assert!(search.has_fired());
    let Err(Problem::Lock(error @ Error::Database { .. })) = result else { panic!("{result:?}") };
    assert!(error.to_string().contains("canceling statement"), "{error}");
    Ok(())
}

/// A pooler gives its server connection to another client as soon as that connection has no transaction.
#[tokio::test]
async fn g05_a_call_that_begins_again_has_no_session_lock_outside_a_transaction() -> Outcome {
    const LOCKS: &str = "SELECT count(*) FROM pg_locks JOIN pg_stat_activity USING (pid) \
        WHERE locktype = 'advisory' AND state = 'idle' AND application_name = 'shop' AND datname = current_database()";

    let server = Server::shared().await?;
    let url = server.create_database("again").await?;
    let mut shop = Shop::proxied(&url).await?;
    let options = (*shop.pool.connect_options()).clone().application_name("shop");
    shop.pool = sqlx::PgPool::connect_with(options).await?;
    shop.locks = patient(&url).pool(shop.pool.clone()).await?;
    let mut ids = 1..;

    for statement in 1..=4 {
        let interruption = shop.proxy().interrupt("pg_advisory_lock(", 1, statement);
        let cleanup = shop.proxy().hold_request("; SELECT pg_advisory_unlock(", 1);
        let calls = async {
            while !interruption.has_fired() {
                // A call begins again if the previous holder has begun later than the call itself.
                server.sql(&url, "UPDATE zklock_fence SET updated_at = now() + interval '5 s'").await?;
                own(&shop, ids.next().unwrap_or_default(), Then::Return).await?;
            }
            Outcome::Ok(())
        };
        let check = async {
            cleanup.fired().await?;
            assert_eq!(server.sql(&url, LOCKS).await?, "0", "after statement {statement}");
            cleanup.release();
            Outcome::Ok(())
        };
        tokio::try_join!(calls, check)?;
    }
    Ok(())
}
