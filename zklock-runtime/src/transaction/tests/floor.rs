//! Tests for a sweep that raises the floor while a new fence row is being created. SQLite has only one
//! writer at a time, so the two cannot overlap there.

use std::pin::pin;

use super::{
    database::TestDatabase,
    lab::{Lab, soon, until},
    on_each_server,
};
use crate::{
    token::Ensemble,
    transaction::{fence_row::Row, pool::tables::TABLE},
};

on_each_server!(g02_a_new_row_waits_for_the_floor_that_a_sweep_is_raising);

async fn g02_a_new_row_waits_for_the_floor_that_a_sweep_is_raising<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    commit(&lab, "/first").await;
    let mut connection = lab.pool.acquire().await.unwrap();
    if DB::LOCKS_GAPS {
        // At its default level, InnoDB would lock the floor row without being asked to.
        DB::run(&mut connection, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED").await.unwrap();
    }

    for (path, is_list, floor) in [("/single", false, "high"), ("/list", true, "higher")] {
        let row = Row::named(path, Ensemble::MEMORY, TABLE.into());
        let mut sweep = lab.beside.begin().await.unwrap();
        let raise = format!("UPDATE zklock_fence SET token = '{floor}' WHERE path = '{}'", row.floor);
        DB::run(&mut sweep, raise.leak()).await.unwrap();

        let mut create = pin!(async {
            let other = Row::named("/other", Ensemble::MEMORY, TABLE.into());
            let rows = if is_list { vec![&row, &other] } else { vec![&row] };
            DB::create_rows(&mut connection, &rows, false).await
        });
        tokio::select! {
            created = &mut create => panic!("the insert of {path} did not wait for the sweep: {created:?}"),
            () = until(|| is_insert_waiting(&lab)) => {}
        }
        sweep.commit().await.unwrap();
        soon(create).await.unwrap();

        let stored = DB::read_row(&mut lab.beside.acquire().await.unwrap(), TABLE, path).await.unwrap();
        assert_eq!(stored.unwrap().token, floor.as_bytes(), "{path}");
    }
}

async fn is_insert_waiting<DB: TestDatabase>(lab: &Lab<DB>) -> bool {
    let waiting = if DB::LOCKS_GAPS {
        // This also counts an insert that has arrived and is about to block.
        "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
         WHERE DB = DATABASE() AND ID <> CONNECTION_ID() AND INFO LIKE '%INSERT IGNORE%'"
    } else {
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
    };
    DB::select_number(&mut lab.beside.acquire().await.unwrap(), waiting).await.unwrap() > 0
}

/// A joined call must not lock the floor row, so it reads that row again after its insert.
#[cfg(feature = "postgres")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g02_a_joined_list_is_fenced_by_a_floor_that_rises_during_its_insert() {
    use std::time::Duration;

    use sqlx::{ConnectOptions as _, Postgres};
    use zklock_testkit::Proxy;

    use super::lab::{FENCED, GRACE};
    use crate::{
        error::Error,
        hold::Hold,
        transaction::{body::source::Origin, fence::clean_up, tx::Tx},
    };

    let direct = Lab::<Postgres>::new().await;
    let proxy = Proxy::start(direct.options.to_url_lossy().as_str()).await.unwrap();
    let lab = Lab::<Postgres>::on(Postgres::through_proxy(&direct.options, proxy.addr().port()));

    // The first path of a list has a statement of its own, so it gets its row beforehand.
    commit(&lab, "/list/0").await;
    let holds: Vec<_> = (0..10).map(|number| lab.hold(&format!("/list/{number}")).0).collect();
    let list = Hold::several(&holds);
    commit(&lab, "/newer").await;
    lab.age_fence_row("/newer").await;

    let mut outer = lab.pool.begin().await.unwrap();
    let insert = proxy.hold_reply("WITH missing AS", 1);
    let origin = Origin::<Postgres>::Outer(&mut *outer);
    let join = Tx::begin(origin, &list, FENCED, &lab.background, &lab.states, GRACE);
    let sweep = async {
        insert.fired().await.unwrap();
        let deleted = clean_up(&direct.pool, Ensemble::MEMORY, Duration::from_hours(1)).await;
        assert_eq!(deleted.unwrap(), 1);
        insert.release();
    };

    let (joined, ()) = tokio::join!(soon(join), sweep);
    let error = joined.expect_err("a holder below the floor has passed");
    assert!(matches!(error, Error::Fenced { .. }), "{error}");
}

async fn commit<DB: TestDatabase>(lab: &Lab<DB>, path: &str) {
    let (hold, _) = lab.hold(path);
    soon(lab.begin(&hold).await.unwrap().commit()).await.unwrap();
}
