//! Tests for transaction locks, which a transaction acquires itself.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Waker},
};

use sqlx::pool::PoolOptions;

use super::{
    database::TestDatabase,
    lab::{FENCED, Lab, connection, soon, until},
    on_each_server,
};
use crate::{
    LockDatabase, Locks,
    boxed::BoxFuture,
    call::transactional,
    path::LockPath,
    private::{self, Call, Kind, Limit, Spec, Via},
    transaction::{body::source::Origin, once::State, once_key::Once, pool::tables::TABLE, tx::Tx},
};

on_each_server!(
    g02_the_fence_row_gets_the_token_of_the_guard,
    g02_a_higher_fence_row_refuses_a_transaction_lock,
    g04_a_body_sees_the_last_commit_at_every_isolation,
    g06_a_transaction_lock_can_be_aborted_after_a_failed_statement,
    g09_a_later_call_does_not_get_ahead_of_a_try,
    g14_a_transaction_lock_claims_a_key_and_replays_it,
    deleted_rows_are_created_again,
);

const PATH: &str = "/it's";

const SPEC: Spec = Spec { function: "tests::body", timeout: Limit::None, wait: Limit::None, template: None };

fn enter(locks: &Locks, once: Option<Arc<Once>>) -> BoxFuture<'static, Result<Call, crate::Error>> {
    private::enter_transaction(
        private::request(Kind::Fair, &SPEC, Some(locks), LockPath::new(PATH)),
        Via::Transaction { once, isolation: None },
    )
}

async fn begin<DB: TestDatabase>(locks: &Locks, once: Option<Arc<Once>>) -> (Call, Tx<'static, DB>) {
    let mut call = soon(enter(locks, once.clone())).await.unwrap();
    let tx = soon(transactional::begin::begin(&mut call, FENCED, Origin::Installed, once)).await.unwrap();
    (call, tx)
}

/// Retries until a call gets a transaction lock. On a busy machine, an attempt can time out and
/// fall back to the queue.
async fn take<DB: TestDatabase>(locks: &Locks, once: Option<&Arc<Once>>) -> (Call, Tx<'static, DB>) {
    for _ in 0..100 {
        let (call, tx) = begin(locks, once.cloned()).await;
        if locks.inspect(PATH).await.unwrap().iter().all(|entry| entry.name == "transaction") {
            return (call, tx);
        }
        tx.rollback().await;
        drop(call);
        queued(locks, 0).await;
    }
    panic!("every call used the queue");
}

async fn queued(locks: &Locks, count: usize) {
    until(|| async { locks.inspect(PATH).await.unwrap().len() == count }).await;
}

async fn open<DB: TestDatabase + LockDatabase>() -> (Lab<DB>, Locks) {
    let lab = Lab::<DB>::new().await;
    let locks = Locks::database(lab.pool.clone()).await.unwrap();
    (lab, locks)
}

async fn pass<DB: TestDatabase>(locks: &Locks) {
    let (_call, tx) = take::<DB>(locks, None).await;
    tx.commit().await.unwrap();
}

async fn g02_the_fence_row_gets_the_token_of_the_guard<DB: TestDatabase + LockDatabase>() {
    let (lab, locks) = open::<DB>().await;
    // Run more than five times, because PostgreSQL may then switch to a generic plan.
    for _ in 0..8 {
        let (_call, tx) = take::<DB>(&locks, None).await;
        let row = tx.running().unwrap().row.clone().unwrap();
        tx.commit().await.unwrap();
        let stored =
            DB::read_row(&mut lab.beside.acquire().await.unwrap(), TABLE, PATH).await.unwrap().unwrap();
        assert_eq!(
            [stored.token, stored.attempt, stored.writer],
            [&row.token[..], &row.attempt, &row.writer]
        );
    }
    lab.assert_clean(1000).await;
}

async fn g02_a_higher_fence_row_refuses_a_transaction_lock<DB: TestDatabase + LockDatabase>() {
    let (lab, locks) = open::<DB>().await;
    pass::<DB>(&locks).await;
    DB::run(&mut lab.beside.acquire().await.unwrap(), "UPDATE zklock_fence SET token = '\u{ffee}'")
        .await
        .unwrap();
    let mut call = soon(enter(&locks, None)).await.unwrap();
    let refused = transactional::begin::begin::<DB>(&mut call, FENCED, Origin::Installed, None).await;
    assert!(matches!(refused, Err(crate::Error::Fenced { .. })), "{refused:?}");
    lab.assert_clean(1000).await;
}

async fn g04_a_body_sees_the_last_commit_at_every_isolation<DB: TestDatabase + LockDatabase>() {
    let (lab, locks) = open::<DB>().await;
    for (id, level) in (1..).zip(["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]) {
        let of = if DB::NAME == "PostgreSQL" { "CHARACTERISTICS AS" } else { "" };
        let set: &str = format!("SET SESSION {of} TRANSACTION ISOLATION LEVEL {level}").leak();
        let pool =
            PoolOptions::<DB>::new().after_connect(move |connection, _| Box::pin(DB::run(connection, set)));
        let other = Locks::database(pool.connect_with(lab.options.clone()).await.unwrap()).await.unwrap();
        let (call, mut tx) = take::<DB>(&locks, None).await;
        DB::insert(connection(&mut tx), id).await.unwrap();
        let commit = async {
            queued(&locks, 2).await;
            tx.commit().await.unwrap();
            drop(call);
        };
        let ((), (call, mut tx)) = tokio::join!(commit, begin::<DB>(&other, None));
        assert!(DB::ids(connection(&mut tx)).await.unwrap().contains(&id), "{level}");
        tx.commit().await.unwrap();
        drop(call);
        other.close().await;
    }
}

/// On PostgreSQL, a failed statement undoes everything after the guard savepoint but keeps the
/// lock, so the abort must still find the transaction.
async fn g06_a_transaction_lock_can_be_aborted_after_a_failed_statement<DB: TestDatabase + LockDatabase>() {
    let (_lab, locks) = open::<DB>().await;
    let (_call, mut tx) = take::<DB>(&locks, None).await;
    DB::run(connection(&mut tx), "SELECT nothing FROM nowhere").await.unwrap_err();
    soon(tx.running().unwrap().stop()).await.unwrap();
    queued(&locks, 0).await;
}

async fn g09_a_later_call_does_not_get_ahead_of_a_try<DB: TestDatabase + LockDatabase>() {
    let (lab, locks) = open::<DB>().await;
    let _only_connection = lab.pool.acquire().await.unwrap();
    let mut first = enter(&locks, None);
    assert!(Pin::new(&mut first).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    let later = tokio::spawn(locks.mutex(PATH).timeout(None).acquire());
    queued(&locks, 2).await;
    let call = soon(first).await.unwrap();
    assert!(!later.is_finished());
    drop(call);
    drop(soon(later).await.unwrap().unwrap());
}

async fn g14_a_transaction_lock_claims_a_key_and_replays_it<DB: TestDatabase + LockDatabase>() {
    let (lab, locks) = open::<DB>().await;
    let once =
        Arc::new(Once::named(&LockPath::new(PATH).unwrap().into(), "payment", "a key", None, None).unwrap());
    for (is_first, commits) in [(true, false), (true, true), (false, false)] {
        let (_call, mut tx) = take::<DB>(&locks, Some(&once)).await;
        let state = &tx.claim().unwrap().state;
        assert!(
            matches!((is_first, state), (true, State::Runs { .. }) | (false, State::Repeats(_))),
            "{state:?}"
        );
        if commits {
            tx.commit().await.unwrap();
        } else {
            tx.rollback().await;
        }
    }
    lab.assert_clean(1000).await;
}

async fn deleted_rows_are_created_again<DB: TestDatabase + LockDatabase>() {
    let (lab, locks) = open::<DB>().await;
    pass::<DB>(&locks).await;
    for text in ["DELETE FROM zklock_fence", "DROP TABLE zklock_fence"] {
        let mut beside = lab.beside.acquire().await.unwrap();
        DB::run(&mut beside, text).await.unwrap();
        DB::delete_paths(&mut beside, "").await.unwrap();
        beside.close().await.unwrap();
        pass::<DB>(&locks).await;
    }
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_transaction_lock_works_behind_pgbouncer() {
    let pooler = zklock_testkit::PgBouncer::shared().await.unwrap();
    let options = sqlx::Postgres::create().await.username("postgres").port(pooler.port());
    let lab = Lab::<sqlx::Postgres>::on(options.statement_cache_capacity(0));
    let locks = Locks::database(lab.pool.clone()).await.unwrap();
    for _ in 0..3 {
        pass::<sqlx::Postgres>(&locks).await;
    }
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_transaction_in_another_database_uses_the_queue() {
    let (lab, _) = open::<sqlx::Postgres>().await;
    // The second database also has lock tables, but they belong to another `Locks`.
    let (elsewhere, _theirs) = open::<sqlx::Postgres>().await;
    let locks = Locks::database(lab.pool.clone()).pool(elsewhere.pool.clone()).await.unwrap();
    for _ in 0..3 {
        let (_call, tx) = begin::<sqlx::Postgres>(&locks, None).await;
        assert!(!locks.inspect(PATH).await.unwrap().is_empty());
        tx.commit().await.unwrap();
    }
}

/// Simulates a process that is paused before it reads the reply. The database may have released the
/// lock by then.
#[cfg(feature = "postgres")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g03_a_grant_whose_reply_is_late_is_discarded() {
    let url = zklock_testkit::Postgres::shared().await.unwrap().create_database("late").await.unwrap();
    let proxy = zklock_testkit::Proxy::start(&url).await.unwrap();
    let pool = sqlx::PgPool::connect(&proxy.url(&url)).await.unwrap();
    let locks = Locks::builder(&url).pool(pool.clone()).connect().await.unwrap();
    pass::<sqlx::Postgres>(&locks).await;
    until(|| async { pool.num_idle() > 0 }).await;
    let answer = proxy.hold_reply("SAVEPOINT zklock_guard", 1);
    let delay = async {
        answer.fired().await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(550)).await;
        answer.release();
        std::future::pending().await
    };
    let _call = tokio::select! {
        call = soon(enter(&locks, None)) => call.unwrap(),
        never = delay => never,
    };
    assert!(locks.inspect(PATH).await.unwrap().iter().any(|entry| entry.name.starts_with("ticket")));
}
