//! Tests for connections that fail during BEGIN, the fence update or COMMIT.

use std::time::Duration;

use sqlx::{ConnectOptions, Connection};
use zklock_testkit::{Direction, Proxy, Request};

use super::{
    database::TestDatabase,
    lab::{FENCED, GRACE, Lab, SHORT, UNFENCED, connection, soon, until},
    on_each_server,
};
use crate::{
    error::Error,
    hold::Hold,
    options::LockOptions,
    transaction::{
        body::{param::TxParam, source::Origin},
        driver::{Abort, Driver, Options},
        tx::{Inner, Tx},
    },
};

on_each_server!(
    a_commit_whose_reply_is_lost_is_resolved_as_committed,
    a_commit_that_did_not_arrive_is_resolved_as_not_committed,
    a_lost_unfenced_commit_is_unknown,
    a_commit_without_a_reply_is_resolved_after_the_grace_period,
    a_commit_that_is_stuck_in_the_network_is_aborted,
    a_missing_fence_row_does_not_prove_a_rollback,
    an_unreachable_server_leaves_the_commit_unknown_and_the_lock_held,
    a_newer_grant_causes_no_wrong_outcome_for_a_lost_commit,
    an_earlier_commit_of_the_same_grant_is_not_mistaken_for_a_lost_one,
    reports_a_lost_reply_before_commit,
    reports_a_lost_reply_after_a_commit_by_the_body,
    reports_a_lost_reply_after_a_cancelled_nested_begin,
    a_begin_on_a_failing_connection_leaves_nothing,
    a_begin_dropped_on_a_slow_connection_leaves_nothing,
    a_connection_that_goes_silent_during_the_body_ends_in_an_overrun,
    a_connection_that_goes_silent_before_the_body_ends_in_an_overrun,
    a_connection_that_goes_silent_in_a_joined_call_ends_in_an_overrun,
    no_commit_after_the_deadline_of_a_kept_lock,
);

/// Returns two labs on one database. All of the first lab's connections go through the returned
/// proxy. The second lab connects directly, for inspecting the results.
pub(super) async fn behind_proxy<DB: TestDatabase>() -> (Lab<DB>, Lab<DB>, Proxy) {
    let direct = Lab::<DB>::new().await;
    let proxy = Proxy::start(direct.options.to_url_lossy().as_str()).await.unwrap();
    let lab = Lab::on(DB::through_proxy(&direct.options, proxy.addr().port()));
    // Connect and create the fence row now, so that the faults hit only the transaction under test.
    let (hold, _) = lab.hold("/a");
    lab.begin(&hold).await.unwrap().commit().await.unwrap();
    (lab, direct, proxy)
}

async fn a_commit_whose_reply_is_lost_is_resolved_as_committed<DB: TestDatabase>() {
    let (lab, direct, proxy) = behind_proxy::<DB>().await;
    let (hold, mut released) = lab.hold("/a");
    let mut tx = lab.begin(&hold).await.unwrap();
    DB::insert(connection(&mut tx), 1).await.unwrap();
    let lost = proxy.swallow_reply(Request::Commit, 1);
    soon(tx.commit()).await.unwrap();
    assert!(lost.has_fired());
    assert_eq!(direct.ids().await, [1]);
    hold.release();
    released.released().await;
    lab.assert_clean(2).await;
}

async fn a_commit_that_did_not_arrive_is_resolved_as_not_committed<DB: TestDatabase>() {
    let (lab, direct, proxy) = behind_proxy::<DB>().await;
    let (hold, mut released) = lab.hold("/a");
    let mut tx = lab.begin(&hold).await.unwrap();
    DB::insert(connection(&mut tx), 1).await.unwrap();
    let lost = proxy.drop_request(Request::Commit, 1);
    let error = soon(tx.commit()).await.unwrap_err();
    assert!(lost.has_fired());
    assert!(matches!(error, Error::NotCommitted { .. }), "{error}");
    assert!(direct.ids().await.is_empty());
    hold.release();
    released.released().await;
    lab.assert_clean(2).await;
}

async fn a_lost_unfenced_commit_is_unknown<DB: TestDatabase>() {
    let (lab, direct, proxy) = behind_proxy::<DB>().await;
    for (id, arrives) in [(1, true), (2, false)] {
        let (hold, mut released) = lab.hold("/a");
        let mut tx = lab.begin_as(&hold, UNFENCED).await.unwrap();
        DB::insert(connection(&mut tx), id).await.unwrap();
        DB::touch(connection(&mut tx)).await.unwrap();
        let _lost = if arrives {
            proxy.swallow_reply(Request::Commit, 1)
        } else {
            proxy.drop_request(Request::Commit, 1)
        };
        let error = soon(tx.commit()).await.unwrap_err();
        assert!(matches!(error, Error::CommitUnknown { .. }), "{error}");
        hold.release();
        released.released().await;
        assert!(direct.is_free().await);
        assert_eq!(direct.ids().await, [1]);
    }
}

async fn a_commit_without_a_reply_is_resolved_after_the_grace_period<DB: TestDatabase>() {
    let (lab, direct, proxy) = behind_proxy::<DB>().await;
    let (hold, mut released) = lab.hold_for("/a", Some(SHORT));
    let mut tx = lab.begin(&hold).await.unwrap();
    DB::insert(connection(&mut tx), 1).await.unwrap();
    let _held = proxy.hold_reply(Request::Commit, 1);
    soon(tx.commit()).await.unwrap();
    assert!(hold.held_for() >= SHORT + GRACE, "the commit did not wait for the reply");
    assert_eq!(direct.ids().await, [1]);
    hold.release();
    released.released().await;
}

async fn a_commit_that_is_stuck_in_the_network_is_aborted<DB: TestDatabase>() {
    let (lab, direct, proxy) = behind_proxy::<DB>().await;
    let (hold, mut released) = lab.hold_for("/a", Some(SHORT));
    let mut tx = lab.begin(&hold).await.unwrap();
    DB::insert(connection(&mut tx), 1).await.unwrap();
    DB::touch(connection(&mut tx)).await.unwrap();
    let rule = proxy.hold_request(Request::Commit, 1);
    let error = soon(tx.commit()).await.unwrap_err();
    assert!(matches!(error, Error::NotCommitted { .. }), "{error}");
    assert!(direct.is_free().await);
    rule.release();
    hold.release();
    released.released().await;
    assert!(direct.ids().await.is_empty());
}

/// Simulates two nodes of a cluster, where a commit on one node may not have reached the other yet.
#[cfg(feature = "mysql")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_row_missing_on_another_server_does_not_prove_a_rollback() {
    type Db = sqlx::MySql;
    let lab = Lab::<Db>::new().await;
    let name = lab.options.get_database().unwrap();
    let server = zklock_testkit::MariaDb::start().await.unwrap();
    server.sql(&server.url(), &format!("CREATE DATABASE `{name}`")).await.unwrap();
    let beside = Lab::<Db>::on(server.url().parse::<Options<Db>>().unwrap().database(name));
    let (older, _) = beside.hold("/a");
    beside.begin(&older).await.unwrap().commit().await.unwrap();
    let (older, _) = lab.hold("/a");
    lab.begin(&older).await.unwrap().commit().await.unwrap();
    let (hold, _) = lab.hold("/a");
    let tx = lab.begin(&hold).await.unwrap();
    let Inner::Own(Some(session)) = &*tx.inner else { panic!("{tx:?}") };
    let running = session.running().clone();
    let outcome = Db::resolve(&beside.options, &running.identity, running.row.as_ref().unwrap());
    assert_eq!(soon(outcome).await.unwrap(), None);
    let stopped = Db::stop(&beside.options, &running.identity, running.row.as_ref());
    assert!(!soon(stopped).await.unwrap(), "it is taken for ended");
    soon(tx.commit()).await.unwrap();
}

/// A commit that only the primary has would be lost in a failover, so it must not be reported as
/// committed.
#[cfg(feature = "postgres")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_commit_that_no_standby_has_is_unknown() {
    let server = zklock_testkit::Postgres::start().await.unwrap();
    let url = server.create_database("transactions").await.unwrap();
    server.sql(&url, "CREATE TABLE t (id bigint PRIMARY KEY, v bigint)").await.unwrap();
    let lab = Lab::<sqlx::Postgres>::on(url.parse().unwrap());
    let (hold, _) = lab.hold("/a");
    lab.begin(&hold).await.unwrap().commit().await.unwrap();
    server.sql(&url, "ALTER SYSTEM SET synchronous_standby_names = 'nobody'").await.unwrap();
    server.sql(&url, "SELECT pg_reload_conf()").await.unwrap();
    // The server applies the setting in the background, so write until a commit waits for the standby.
    let writes = async {
        let mut probe = lab.beside.acquire().await.unwrap();
        let upsert = "INSERT INTO t VALUES (0, 0) ON CONFLICT (id) DO UPDATE SET v = 1";
        while sqlx::Postgres::run(&mut probe, upsert).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    tokio::select! {
        () = until(async || server.sql(&url, waiting).await.unwrap().trim() != "0") => {}
        () = writes => panic!("a write failed"),
    }
    let (hold, _) = lab.hold_for("/a", Some(SHORT));
    let mut tx = lab.begin(&hold).await.unwrap();
    sqlx::Postgres::insert(connection(&mut tx), 1).await.unwrap();
    let error = soon(tx.commit()).await.unwrap_err();
    assert!(matches!(error, Error::CommitUnknown { .. }), "{error}");
}

/// If the reply to the cleanup after a savepoint's rollback or release is lost, the call must not
/// wait for it indefinitely.
#[cfg(feature = "postgres")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_joined_transaction_does_not_hang_on_a_savepoint() {
    type Db = sqlx::Postgres;
    let (lab, direct, proxy) = behind_proxy::<Db>().await;
    for commits in [false, true] {
        let mut pooled = lab.pool.acquire().await.unwrap();
        let mut outer = pooled.begin().await.unwrap();
        let (hold, _) = lab.hold_for("/a", Some(SHORT));
        let origin: Origin<'_, Db> = Origin::Outer(&mut *outer);
        let joined = Tx::begin(origin, &hold, FENCED, &lab.background, &lab.states, GRACE);
        let mut tx = soon(joined).await.unwrap();
        Db::insert(connection(&mut tx), 1).await.unwrap();
        let late = proxy.hold_reply("RELEASE SAVEPOINT", if commits { 2 } else { 1 });
        if commits {
            let error = soon(tx.commit()).await.unwrap_err();
            assert!(matches!(error, Error::Overrun { rolled_back: false, .. }), "{error}");
        } else {
            assert!(soon(tx.rollback()).await, "the rollback was not confirmed");
        }
        assert!(late.has_fired());
        late.release();
        outer.rollback().await.unwrap();
    }
    assert!(direct.ids().await.is_empty());
}

/// A pooler reports a lost server as an ordinary error. Such an error does not prove that COMMIT
/// failed.
#[cfg(feature = "postgres")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn a_poolers_connection_error_does_not_prove_a_failed_commit() {
    type Db = sqlx::Postgres;
    let lab = Lab::<Db>::new().await;
    let mut connection = lab.beside.acquire().await.unwrap();
    for (text, is_refusal) in [
        // A constraint violation, and a serialization failure.
        ("DO $$ BEGIN RAISE EXCEPTION USING ERRCODE = '23505'; END $$", true),
        ("DO $$ BEGIN RAISE EXCEPTION USING ERRCODE = '40001'; END $$", true),
        // A cancellation, and a lack of memory. Both can follow a commit.
        ("DO $$ BEGIN RAISE EXCEPTION USING ERRCODE = '57014'; END $$", false),
        ("DO $$ BEGIN RAISE EXCEPTION USING ERRCODE = '53200'; END $$", false),
        // The codes that the poolers Odyssey, PgBouncer, PgCat and Pgpool report for a lost server.
        ("DO $$ BEGIN RAISE EXCEPTION USING ERRCODE = '08006'; END $$", false),
        ("DO $$ BEGIN RAISE EXCEPTION USING ERRCODE = '08P01'; END $$", false),
        ("DO $$ BEGIN RAISE EXCEPTION USING ERRCODE = '58000'; END $$", false),
        ("DO $$ BEGIN RAISE EXCEPTION USING ERRCODE = 'XX000'; END $$", false),
        ("DO $$ BEGIN RAISE EXCEPTION USING ERRCODE = '57P01'; END $$", false),
        // `40003` means "statement completion unknown".
        ("DO $$ BEGIN RAISE EXCEPTION USING ERRCODE = '40003'; END $$", false),
    ] {
        let error = Db::run(&mut connection, text).await.unwrap_err();
        assert_eq!(Db::is_refusal(&error), is_refusal, "{error}");
    }
}

/// The pool's connections use another fence table than a fresh connection finds. A row that the
/// fresh connection cannot find must not be taken as proof of a rollback.
async fn a_missing_fence_row_does_not_prove_a_rollback<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    let (hold, _) = lab.hold("/a");
    lab.begin(&hold).await.unwrap().commit().await.unwrap();
    let pool = sqlx::pool::PoolOptions::<DB>::new()
        .max_connections(1)
        .after_connect(|connection, _| {
            let own = DB::FENCE_TABLE.replace("CREATE TABLE", "CREATE TEMPORARY TABLE");
            Box::pin(async move { DB::run(connection, own.leak()).await })
        })
        .connect_lazy_with(lab.options.clone());
    let (hold, _) = lab.hold("/elsewhere");
    let tx = lab.begin_on(&pool, &hold, FENCED).await.unwrap();
    {
        let Inner::Own(Some(session)) = &*tx.inner else { panic!("{tx:?}") };
        let running = session.running();
        let options = running.options();
        let outcome = DB::resolve(&options, &running.identity, running.row.as_ref().unwrap());
        assert_eq!(soon(outcome).await.unwrap(), None);
    }
    soon(tx.commit()).await.unwrap();
}

async fn an_unreachable_server_leaves_the_commit_unknown_and_the_lock_held<DB: TestDatabase>() {
    let (lab, direct, proxy) = behind_proxy::<DB>().await;
    let (hold, mut released) = lab.hold("/a");
    let mut tx = lab.begin(&hold).await.unwrap();
    DB::insert(connection(&mut tx), 1).await.unwrap();
    let _lost = proxy.swallow_reply(Request::Commit, 1);
    proxy.refuse();
    let error = soon(tx.commit()).await.unwrap_err();
    assert!(matches!(error, Error::CommitUnknown { .. }), "{error}");
    hold.release();
    assert!(!released.is_released(), "the transaction may still be open");
    proxy.heal().unwrap();
    released.released().await;
    assert_eq!(direct.ids().await, [1]);
}

async fn a_newer_grant_causes_no_wrong_outcome_for_a_lost_commit<DB: TestDatabase>() {
    let (lab, direct, proxy) = behind_proxy::<DB>().await;
    let (hold, _) = lab.hold("/a");
    let mut tx = lab.begin(&hold).await.unwrap();
    DB::insert(connection(&mut tx), 1).await.unwrap();
    let rule = proxy.hold_reply(Request::Commit, 1);
    let commit = tokio::spawn(tx.commit());
    rule.fired().await.unwrap();
    // The transaction has committed, but its reply has not arrived yet.
    for _ in 0..3 {
        drop(direct.hold("/a"));
    }
    let (newer, _) = direct.hold("/a");
    direct.begin(&newer).await.unwrap().commit().await.unwrap();
    proxy.cut();
    let outcome = soon(commit).await.unwrap();
    match outcome {
        Ok(()) if DB::REMEMBERS_COMMITS => {}
        Err(Error::CommitUnknown { .. }) if !DB::REMEMBERS_COMMITS => {}
        other => panic!("{other:?}"),
    }
    assert_eq!(direct.ids().await, [1]);
}

async fn an_earlier_commit_of_the_same_grant_is_not_mistaken_for_a_lost_one<DB: TestDatabase>() {
    let (lab, direct, proxy) = behind_proxy::<DB>().await;
    let (outer, _) = lab.hold("/a");
    let options = crate::options::LockOptions {
        kind: crate::kind::Kind::Fair,
        timeout: None,
        wait: None,
        function: "tests::inner",
    };
    let hold = Hold::nested(&outer, options);
    let mut tx = lab.begin(&hold).await.unwrap();
    DB::insert(connection(&mut tx), 1).await.unwrap();
    soon(tx.commit()).await.unwrap();
    let hold = Hold::nested(&outer, options);
    let mut tx = lab.begin(&hold).await.unwrap();
    DB::insert(connection(&mut tx), 2).await.unwrap();
    let _lost = proxy.drop_request(Request::Commit, 1);
    match soon(tx.commit()).await {
        Err(Error::NotCommitted { .. }) if DB::REMEMBERS_COMMITS => {}
        Err(Error::CommitUnknown { .. }) if !DB::REMEMBERS_COMMITS => {}
        other => panic!("{other:?}"),
    }
    assert_eq!(direct.ids().await, [1]);
}

/// On PostgreSQL only the body can end a transaction early, so the error can say that everything
/// was rolled back. On MySQL, the body may have committed some writes.
async fn reports_a_lost_reply_before_commit<DB: TestDatabase>() {
    let (lab, direct, proxy) = behind_proxy::<DB>().await;
    let (hold, mut released) = lab.hold("/a");
    let mut tx = lab.begin(&hold).await.unwrap();
    DB::insert(connection(&mut tx), 1).await.unwrap();
    let _lost = proxy.swallow_reply("RELEASE SAVEPOINT zklock_guard", 1);
    match soon(tx.commit()).await.unwrap_err() {
        Error::NotCommitted { .. } if !DB::ENDS_SILENTLY => {}
        Error::TransactionEnded { .. } if DB::ENDS_SILENTLY => {}
        error => panic!("{error}"),
    }
    assert!(direct.ids().await.is_empty());
    hold.release();
    released.released().await;
    lab.assert_clean(2).await;
}

/// The fence row shows a commit, but it was the body's own COMMIT and must not be reported as
/// success.
async fn reports_a_lost_reply_after_a_commit_by_the_body<DB: TestDatabase>() {
    let (lab, direct, proxy) = behind_proxy::<DB>().await;
    for then_begins in [false, true] {
        for arrives in [true, false] {
            direct.delete_rows().await;
            let (hold, mut released) = lab.hold("/a");
            let mut tx = lab.begin(&hold).await.unwrap();
            DB::insert(connection(&mut tx), 1).await.unwrap();
            DB::run(connection(&mut tx), DB::EARLY_COMMIT).await.unwrap();
            if then_begins {
                DB::run(connection(&mut tx), "BEGIN").await.unwrap();
            }
            DB::insert(connection(&mut tx), 2).await.unwrap();
            // This is the last statement sent before COMMIT, whatever else its message contains.
            let check = "RELEASE SAVEPOINT zklock_guard";
            let lost = if arrives { proxy.swallow_reply(check, 1) } else { proxy.drop_request(check, 1) };
            let error = soon(tx.commit()).await.unwrap_err();
            assert!(lost.has_fired());
            assert!(matches!(error, Error::TransactionEnded { .. }), "{error}");
            hold.release();
            released.released().await;
            assert_eq!(direct.ids().await, if then_begins || !DB::AUTOCOMMITS { &[1][..] } else { &[1, 2] });
            lab.assert_clean(3).await;
        }
    }
}

/// If a nested BEGIN is cancelled on PostgreSQL, sqlx rolls back the whole transaction, and later
/// statements are autocommitted.
async fn reports_a_lost_reply_after_a_cancelled_nested_begin<DB: TestDatabase>() {
    let (lab, direct, proxy) = behind_proxy::<DB>().await;
    let (hold, mut released) = lab.hold("/a");
    let mut tx = lab.begin(&hold).await.unwrap();
    {
        let mut begin = std::pin::pin!(connection(&mut tx).begin());
        let poll = |context: &mut std::task::Context<'_>| {
            std::task::Poll::Ready(begin.as_mut().poll(context).is_ready())
        };
        std::future::poll_fn(poll).await;
    }
    let _ = DB::insert(connection(&mut tx), 1).await;
    let _lost = proxy.swallow_reply("RELEASE SAVEPOINT zklock_guard", 1);
    let error = soon(tx.commit()).await.unwrap_err();
    hold.release();
    released.released().await;
    let has_committed = !direct.ids().await.is_empty();
    assert!(
        !has_committed || matches!(error, Error::TransactionEnded { .. }),
        "committed writes were reported as undone: {error}"
    );
    lab.assert_clean(2).await;
}

async fn a_begin_on_a_failing_connection_leaves_nothing<DB: TestDatabase>() {
    let statements = if DB::HAS_FUNCTION {
        ["BEGIN; ", "zklock_guard"]
    } else {
        ["zklock_guard", "zklock_fence SET token"]
    };
    let (lab, direct, proxy) = behind_proxy::<DB>().await;
    for statement in statements {
        for arrives in [true, false] {
            direct.delete_rows().await;
            let (hold, mut released) = lab.hold("/a");
            let _lost =
                if arrives { proxy.swallow_reply(statement, 1) } else { proxy.drop_request(statement, 1) };
            let error = lab.begin(&hold).await.unwrap_err();
            assert!(matches!(error, Error::Database { .. }), "{error}");
            hold.release();
            released.released().await;
            lab.assert_clean(1).await;
            let (newer, _) = lab.hold("/a");
            lab.begin(&newer).await.unwrap().commit().await.unwrap();
            assert_eq!(direct.ids().await, [1]);
        }
    }
}

async fn a_begin_dropped_on_a_slow_connection_leaves_nothing<DB: TestDatabase>() {
    let (lab, direct, proxy) = behind_proxy::<DB>().await;
    proxy.delay(Duration::from_millis(10), Direction::Both);
    let mut id = 0;
    for after in (0..160).step_by(8) {
        let (hold, mut released) = lab.hold("/a");
        let origin = Origin::Pool(lab.pool.clone());
        let begin = Tx::begin(origin, &hold, FENCED, &lab.background, &lab.states, GRACE);
        drop(tokio::time::timeout(Duration::from_millis(after), begin).await);
        hold.release();
        released.released().await;
        id += 1;
        let mut connection = soon(lab.pool.acquire()).await.unwrap();
        DB::insert(&mut connection, id).await.unwrap();
        assert_eq!(direct.ids().await.len(), usize::try_from(id).unwrap(), "dropped after {after} ms");
    }
}

async fn a_connection_that_goes_silent_during_the_body_ends_in_an_overrun<DB: TestDatabase>() {
    let (lab, direct, proxy) = behind_proxy::<DB>().await;
    let (hold, mut released) = lab.hold_for("/a", Some(SHORT));
    let mut tx = lab.begin(&hold).await.unwrap();
    DB::insert(connection(&mut tx), 1).await.unwrap();
    DB::touch(connection(&mut tx)).await.unwrap();
    proxy.black_hole(Direction::Both);
    let error = soon(tx.commit()).await.unwrap_err();
    assert!(matches!(error, Error::Overrun { .. }), "{error}");
    hold.release();
    // The database's timeouts match the lock's, so it ends the transaction even though zklock
    // cannot reach it.
    until(|| direct.is_free()).await;
    proxy.heal().unwrap();
    released.released().await;
    assert!(direct.ids().await.is_empty());
}

async fn a_connection_that_goes_silent_before_the_body_ends_in_an_overrun<DB: TestDatabase>() {
    let (lab, direct, proxy) = behind_proxy::<DB>().await;
    let (hold, mut released) = lab.hold_for("/a", Some(SHORT));
    let mut tx = lab.begin(&hold).await.unwrap();
    let silence = proxy.hold_reply("SAVEPOINT _sqlx_savepoint_1", 1);
    let error = soon(<sqlx::Transaction<'_, DB>>::open(&mut tx)).await.unwrap_err();
    assert!(matches!(error, Error::Overrun { .. }), "{error}");
    silence.release();
    soon(tx.rollback()).await;
    hold.release();
    released.released().await;
    assert!(direct.is_free().await);
}

async fn a_connection_that_goes_silent_in_a_joined_call_ends_in_an_overrun<DB: TestDatabase>() {
    for statement in ["SAVEPOINT _sqlx_savepoint_1", "RELEASE SAVEPOINT _sqlx_savepoint_1"] {
        let (lab, _direct, proxy) = behind_proxy::<DB>().await;
        let (outer_hold, _) = lab.hold("/outer");
        let mut outer = lab.begin(&outer_hold).await.unwrap();
        let (hold, _) = lab.hold_for("/a", Some(SHORT));
        let silence = proxy.hold_reply(statement, 1);
        let origin: Origin<'_, DB> = Origin::Outer(connection(&mut outer));
        let outcome = soon(async {
            Tx::begin(origin, &hold, FENCED, &lab.background, &lab.states, GRACE).await?.commit().await
        })
        .await;
        let error = outcome.unwrap_err();
        assert!(matches!(error, Error::Overrun { .. }), "{error}");
        silence.release();
        soon(outer.rollback()).await;
    }
}

/// A joined call's deadline passes while the guard savepoint is being released, because the reply
/// is slow or the process is paused.
async fn no_commit_after_the_deadline_of_a_kept_lock<DB: TestDatabase>() {
    for (spec, stopped) in [(FENCED, false), (UNFENCED, false), (UNFENCED, true)] {
        let (lab, direct, proxy) = behind_proxy::<DB>().await;
        let (outer_hold, _) = lab.hold("/outer");
        let mut outer = lab.begin_as(&outer_hold, spec).await.unwrap();
        let (hold, mut released) = lab.hold_for("/a", Some(SHORT));
        let origin: Origin<'_, DB> = Origin::Outer(connection(&mut outer));
        let joins = Tx::begin(origin, &hold, spec, &lab.background, &lab.states, GRACE);
        let mut tx = soon(joins).await.unwrap();
        DB::insert(connection(&mut tx), 1).await.unwrap();
        soon(tx.commit()).await.unwrap();
        // The lock stays in use, as that of a `Guard` can, so its own `timeout` keeps running.
        let options = LockOptions { kind: hold.kind(), timeout: None, wait: None, function: hold.function() };
        let kept = Hold::nested(&hold, options);
        outer_hold.keep(&kept);
        kept.start_joined_commit().unwrap();
        let release = proxy.hold_reply("RELEASE SAVEPOINT zklock_guard", 1);
        let commit = tokio::spawn(outer.commit());
        release.fired().await.unwrap();
        if stopped {
            // Block the thread, so that both the reply and the deadline are due when the task
            // resumes.
            release.release();
            std::thread::sleep(hold.deadline().remaining() + Duration::from_millis(100));
        }
        let error = soon(commit).await.unwrap().unwrap_err();
        assert!(matches!(&error, Error::Overrun { path, .. } if path.as_str() == "/a"), "{error}");
        release.release();
        hold.release();
        outer_hold.release();
        released.released().await;
        assert!(direct.ids().await.is_empty());
        lab.assert_clean(2).await;
    }
}

/// On SQLite the transaction inserts the fence row of a new path, so a rollback leaves no row. A
/// sweep after a commit leaves no row either, and must not be mistaken for a rollback.
#[cfg(feature = "sqlite")]
#[tokio::test]
async fn g12_sqlite_distinguishes_a_rollback_from_a_swept_commit() {
    use crate::{
        token::Ensemble,
        transaction::{driver::CommitOutcome, fence::clean_up},
    };

    let lab = Lab::<sqlx::Sqlite>::new().await;
    lab.begin(&lab.hold("/first").0).await.unwrap().commit().await.unwrap();
    for (path, commits) in [("/undone", false), ("/committed", true)] {
        let (hold, _) = lab.hold(path);
        let tx = lab.begin(&hold).await.unwrap();
        let running = tx.running().unwrap().clone();
        let (options, row) = (running.options(), running.row.as_ref().unwrap());
        let resolve = async || soon(sqlx::Sqlite::resolve(&options, &running.identity, row)).await.unwrap();
        if commits {
            tx.commit().await.unwrap();
            assert_eq!(resolve().await, Some(CommitOutcome::Committed));
            soon(clean_up(&lab.pool, Ensemble::MEMORY, Duration::ZERO)).await.unwrap();
            assert_eq!(resolve().await, Some(CommitOutcome::Unknown));
        } else {
            tx.rollback().await;
            assert_eq!(resolve().await, Some(CommitOutcome::NotCommitted));
        }
    }
}
