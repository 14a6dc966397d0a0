//! The fence of a plain lock that a transaction keeps. A second connection advances its row at the grant, and the
//! transaction does so again before COMMIT. The lock of a joined call needs the same if a savepoint undoes that call.

use futures_util::future::join_all;
use tokio::sync::Barrier;
use zklock::{
    Error, Locks,
    sqlx::{self, Connection as _, Pool, pool::PoolOptions},
    zk_lock,
};
use zklock_fixtures::{
    Outcome, Problem, empty, log, patient, pause,
    shop::{LONG, Then, insert, number},
    soon,
};
use zklock_testkit::Request;

use super::{
    CREATE_REPORTER, Connection, Database, Shop,
    account::{FORMS, Form, call_in, open, open_with_locks_in_database, own},
    transaction::{in_transaction, open_writer},
};

/// Hides a connection from zklock.
struct Orders<'a>(&'a mut Connection);

#[zk_lock(path = "/account", timeout = LONG, locks = locks)]
async fn count_unnamed(locks: &Locks, orders: Orders<'_>) -> Result<i64, Problem> {
    Ok(number(orders.0, "SELECT count(*) FROM orders").await?)
}

/// Counts the orders in a transaction of `outer`, under a plain lock of `inner`.
async fn report(outer: &Locks, inner: &Locks) -> Result<i64, Problem> {
    log::checked(in_transaction(outer, async |tx| count_unnamed(inner, Orders(tx)).await)).await
}

#[track_caller]
fn assert_retryable(result: Result<i64, Problem>, text: &str) {
    let Err(Problem::Lock(error)) = result else { panic!("{result:?}") };
    assert!(error.is_retryable() && error.to_string().contains(text), "{error}");
}

/// Returns a second service on the database of `shop`. Its in-memory locks do not exclude those of `shop`, so both can
/// have one path, as they would after a holder has lost its lock without noticing.
async fn rival_of(shop: &Shop) -> Outcome<Shop> {
    Ok(Shop::at(&shop.url, patient("memory:").await?, Pool::connect(&shop.url).await?)?)
}

#[tokio::test]
async fn g02_a_plain_lock_fails_behind_the_open_transaction_of_an_older_holder() -> Outcome {
    let shop = open().await?;
    let rival = rival_of(&shop).await?;
    own(&rival, 0, Then::Return).await?;

    let (here, mut paused) = pause();
    let refusals = async {
        paused.reached().await?;
        assert_retryable(report(&shop.locks, &shop.locks).await, "is still open");

        let guard = async |_: &mut Connection| Ok(shop.locks.mutex("/account").acquire().await.map(|_| 0)?);
        assert_retryable(Box::pin(in_transaction(&shop.locks, guard)).await, "is still open");
        paused.go_on();
        Outcome::Ok(())
    };
    let older = async { Outcome::Ok(Box::pin(own(&rival, 1, Then::Pause(here))).await?) };
    tokio::try_join!(older, refusals)?;

    assert_eq!(report(&shop.locks, &shop.locks).await?, 2);
    Ok(())
}

#[tokio::test]
async fn g02_a_transaction_does_not_commit_after_a_newer_holder_of_its_plain_lock() -> Outcome {
    let shop = open().await?;
    let rival = rival_of(&shop).await?;

    let (here, mut paused) = pause();
    let older = in_transaction(&shop.locks, async |tx| {
        count_unnamed(&shop.locks, Orders(tx)).await?;
        insert(tx, 1).await?;
        here.here().await;
        Ok::<_, Problem>(())
    });
    let newer = async {
        paused.reached().await?;
        let result = Box::pin(own(&rival, 2, Then::Return)).await;
        paused.go_on();
        Outcome::Ok(result?)
    };
    let (older, newer) = tokio::join!(Box::pin(older), newer);
    newer?;

    let Err(Problem::Lock(error @ Error::NotCommitted { .. })) = older else { panic!("{older:?}") };
    assert!(error.is_retryable(), "{error}");
    assert_eq!((shop.is_written(1).await?, shop.is_written(2).await?), (false, true));
    Ok(())
}

/// Takes the lock `/account` in a joined call, and undoes that call. With `by_savepoint`, the call succeeds in a savepoint
/// of the outer body. Otherwise it fails.
async fn join_and_undo(
    shop: &Shop,
    form: Form,
    by_savepoint: bool,
    tx: &mut Connection,
) -> Result<(), Problem> {
    if by_savepoint {
        let mut savepoint = tx.begin().await?;
        return call_in(shop, form, &mut savepoint, 9, Then::Return).await;
    }
    assert!(call_in(shop, form, tx, 9, Then::Fail).await.is_err());
    Ok(())
}

async fn stored_token(shop: &Shop) -> sqlx::Result<Vec<u8>> {
    sqlx::query_scalar("SELECT token FROM zklock_fence WHERE path = '/account'").fetch_one(&shop.direct).await
}

/// Returns whether another transaction could write the fence row of `/account` now.
async fn is_row_free(shop: &Shop) -> sqlx::Result<bool> {
    let mut tx = shop.direct.begin().await?;
    let lock = "SELECT token FROM zklock_fence WHERE path = '/account' FOR UPDATE SKIP LOCKED";
    let row = sqlx::query(lock).fetch_optional(&mut *tx).await?;
    tx.rollback().await?;
    Ok(row.is_some())
}

#[tokio::test]
async fn g02_a_transaction_does_not_commit_after_a_newer_holder_of_the_lock_of_an_undone_call() -> Outcome {
    for by_savepoint in [true, false] {
        let shop = open().await?;
        let rival = rival_of(&shop).await?;
        own(&shop, 0, Then::Return).await?;

        let (here, mut paused) = pause();
        let older = in_transaction(&shop.locks, async |tx| {
            join_and_undo(&shop, Form::Joined, by_savepoint, tx).await?;
            insert(tx, 1).await?;
            here.here().await;
            Ok::<_, Problem>(())
        });
        let newer = async {
            paused.reached().await?;
            // If InnoDB has kept the row locked, a newer holder would wait for the transaction.
            let is_free = is_row_free(&shop).await?;
            if is_free {
                Box::pin(own(&rival, 2, Then::Return)).await?;
            }
            paused.go_on();
            Outcome::Ok(is_free)
        };
        let (older, was_overtaken) = tokio::join!(Box::pin(older), newer);
        let was_overtaken = was_overtaken?;

        assert_eq!(shop.is_written(1).await?, !was_overtaken, "{by_savepoint}: {older:?}");
        assert_eq!(
            matches!(older, Err(Problem::Lock(Error::NotCommitted { .. }))),
            was_overtaken,
            "{older:?}"
        );
    }
    Ok(())
}

/// If the row kept its old token, an older holder could commit after this transaction.
#[tokio::test]
async fn g02_a_transaction_commits_the_token_of_an_undone_call() -> Outcome {
    let shop = open().await?;
    own(&shop, 0, Then::Return).await?;
    for (form, by_savepoint) in FORMS.into_iter().flat_map(|form| [(form, true), (form, false)]) {
        let before = stored_token(&shop).await?;

        let body = async |tx: &mut Connection| {
            join_and_undo(&shop, form, by_savepoint, tx).await?;
            Ok::<_, Problem>(stored_token(&shop).await?)
        };
        let meanwhile = Box::pin(in_transaction(&shop.locks, body)).await?;

        assert!(stored_token(&shop).await? > before, "{form:?} {by_savepoint}");
        // Only a call in a savepoint of the body needs a second connection.
        assert_eq!(meanwhile > before, by_savepoint, "{form:?}");
        shop.run("DELETE FROM orders WHERE id = 9").await?;
    }
    Ok(())
}

/// Checks that a transaction of `outer` refuses a guard of `inner` at once, and that the advice of the error works.
async fn check_opt_out(outer: &Locks, inner: &Locks) -> Outcome {
    let body = async |_: &mut Connection| {
        let error = inner.mutex("/cache").acquire().await.unwrap_err();
        assert!(matches!(error, Error::Config { .. }), "{error}");
        assert!(error.to_string().contains("`ignore_transactions`"), "{error}");

        inner.mutex("/cache").ignore_transactions().acquire().await?.release().await
    };
    Ok(soon("the transaction", log::checked(in_transaction(outer, body))).await?)
}

#[tokio::test]
async fn a_role_that_may_only_read_is_refused_a_plain_lock_and_learns_the_opt_out() -> Outcome {
    let shop = open().await?;
    own(&shop, 0, Then::Return).await?;
    shop.run(CREATE_REPORTER).await?;

    let pool =
        Pool::<Database>::connect_with(shop.options().username("reporter").password("reporter")).await?;
    let locks = patient("memory:").pool(pool).await?;
    check_opt_out(&locks, &locks).await
}

#[tokio::test]
async fn a_plain_lock_of_a_second_store_is_refused_unless_the_first_store_has_its_path_too() -> Outcome {
    let shop = open_with_locks_in_database().await?;
    own(&shop, 0, Then::Return).await?;
    let (url, _owner) = empty::sqlite().await?;
    let second = patient(&url).await?;
    check_opt_out(&shop.locks, &second).await?;

    // A service takes both locks while it moves between stores, and its older instances take only the first.
    let in_both = async |tx: &mut Connection| {
        call_in(&shop, Form::Joined, tx, 1, Then::Return).await?;
        count_unnamed(&second, Orders(tx)).await
    };
    let in_first = shop.locks.mutex("/account").acquire().await?;
    assert_eq!(in_first.run(Box::pin(in_transaction(&shop.locks, in_both))).await??, 2);
    in_first.release().await?;
    Ok(own(&shop, 2, Then::Return).await?)
}

#[zk_lock(path = "/report", timeout = LONG, locks = shop.locks, transactional(isolation = "read committed"))]
async fn report_after(shop: &Shop, then: Then, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
    let succeeds = matches!(then, Then::Return);
    assert_eq!(call_in(shop, Form::Joined, tx, 1, then).await.is_ok(), succeeds);
    count_unnamed(&shop.locks, Orders(tx)).await
}

#[tokio::test]
async fn a_lock_does_not_take_its_own_transaction_for_an_open_writer() -> Outcome {
    let shop = open().await?;
    assert_eq!(report_after(&shop, Then::Fail).await?, 0);
    assert_eq!(report_after(&shop, Then::Return).await?, 1);
    Ok(())
}

#[tokio::test]
async fn g04_a_lock_that_names_no_connection_fails_without_a_second_one() -> Outcome {
    let shop = open().await?;
    let options = (*shop.pool.connect_options()).clone();
    let pool = PoolOptions::new().max_connections(1).connect_with(options).await?;
    shop.proxy().refuse();

    assert_retryable(import(0, &shop.locks, &pool, &Barrier::new(1)).await, "second connection");
    Ok(())
}

/// Waits twice at `barrier`, and then needs a second connection.
#[zk_lock(path = "/import/{id}", timeout = LONG, locks = locks, transactional(pool = pool, isolation = "read committed"))]
async fn import(
    id: usize,
    locks: &Locks,
    pool: &Pool<Database>,
    barrier: &Barrier,
    #[tx] tx: &mut Connection,
) -> Result<i64, Problem> {
    barrier.wait().await;
    barrier.wait().await;
    count_unnamed(locks, Orders(tx)).await
}

#[tokio::test]
async fn g04_a_frozen_server_does_not_keep_a_healthy_one_from_checking_its_writers() -> Outcome {
    const IMPORTS: usize = 6;

    let healthy = open().await?;
    own(&healthy, 0, Then::Return).await?;
    let _writer = open_writer(&healthy.direct, "/account").await?;

    // Each import has a full pool of its own, and all pools lead to one address.
    let frozen = open().await?;
    let mut tenants = Vec::new();
    for _ in 0..IMPORTS {
        let options = (*frozen.pool.connect_options()).clone();
        tenants.push((Locks::memory(), PoolOptions::new().max_connections(1).connect_with(options).await?));
    }

    let barrier = Barrier::new(IMPORTS + 1);
    let imports = tenants.iter().enumerate().map(|(id, (locks, pool))| import(id, locks, pool, &barrier));
    let mut imports = Box::pin(join_all(imports));
    let freeze = async {
        barrier.wait().await;
        let accepted = frozen.proxy().accepted();
        let requests = [1, 2, 3, 4].map(|nth| frozen.proxy().hold_request(Request::Any, nth));
        barrier.wait().await;

        for request in &requests {
            request.fired().await?;
        }
        Outcome::Ok(accepted)
    };

    // The imports are not polled afterwards, so their time limits cannot free anything.
    let accepted = tokio::select! {
        accepted = freeze => accepted?,
        results = &mut imports => panic!("{results:?}"),
    };

    assert_retryable(report(&healthy.locks, &healthy.locks).await, "is still open");
    assert_eq!(frozen.proxy().accepted() - accepted, 4, "one server gets four connections outside its pools");
    Ok(())
}
