//! Tests that every statement which writes a fence row rejects a stale token.

use std::time::Duration;

use super::{
    database::TestDatabase,
    lab::{FENCED, GRACE, Lab, soon},
    on_each_database,
};
use crate::{
    error::Error,
    token::Ensemble,
    transaction::{
        body::source::Origin,
        driver::{
            entry::{Entered, Entry},
            records::Claimed,
            row_locks::Locked,
        },
        fence::clean_up,
        fence_row::{Row, Stored},
        pool::tables::TABLE,
        tx::Tx,
    },
};

on_each_database!(
    g02_each_statement_advances_a_row_only_for_a_later_holder,
    g02_a_token_that_equals_the_floor_gets_no_new_row;
    except_on_sqlite:
    g02_a_joined_call_sees_a_floor_that_is_newer_than_its_snapshot,
);

impl<DB: TestDatabase> Lab<DB> {
    /// Commits an empty transaction under a new grant of `path`, and returns its fence row.
    pub(super) async fn commit_under(&self, path: &str) -> Row {
        let (hold, _) = self.hold(path);
        let tx = self.begin(&hold).await.unwrap();
        let row = tx.running().unwrap().row.clone().unwrap();
        soon(tx.commit()).await.unwrap();
        row
    }
}

/// Returns holders that may try to write after `writer`, each with a description and whether it must pass.
fn successors(writer: &Row) -> [(&'static str, Row, bool); 5] {
    let other_grant = |step: i8| {
        let mut token = writer.token;
        token[7] = token[7].checked_add_signed(step).unwrap();
        Row { token, attempt: [2; 16], writer: [3; 16], ..writer.clone() }
    };

    [
        ("an older token", other_grant(-1), false),
        ("another grant with the same token", other_grant(0), false),
        ("a newer token of another store", Row { ensemble: [7; 16], ..other_grant(1) }, false),
        ("the same grant", Row { writer: [3; 16], ..writer.clone() }, true),
        ("a newer token", other_grant(1), true),
    ]
}

/// A transaction lock on MySQL relies on this comparison alone, because it ignores the result of its UPDATE.
#[test]
fn g02_only_a_later_holder_may_follow_a_stored_row() {
    let writer = Row { token: [1; 14], attempt: [1; 16], ..Row::named("/a", Ensemble::MEMORY, TABLE.into()) };
    let stored = Stored {
        ensemble: writer.ensemble.into(),
        token: writer.token.into(),
        attempt: writer.attempt.into(),
        writer: writer.writer.into(),
    };

    for (holder, row, passes) in successors(&writer) {
        assert_eq!(row.may_follow(&stored), passes, "{holder}");
    }
}

/// The methods of a dialect that advance an existing row.
#[derive(Clone, Copy, Debug)]
enum Statement {
    Single,
    Joined,
    List,
    JoinedList,
    IfFree,
}

impl Statement {
    fn all_of<DB: TestDatabase>() -> Vec<Self> {
        let mut all = vec![Self::Single, Self::Joined, Self::List, Self::JoinedList];
        all.extend((!DB::IN_PROCESS).then_some(Self::IfFree));
        all
    }

    async fn advance<DB: TestDatabase>(self, lab: &Lab<DB>, tx: &mut DB::Connection, row: &Row) -> bool {
        let state = lab.states.of(&lab.pool);
        match self {
            Self::Single => {
                let identity = DB::identity(uuid::Uuid::new_v4(), std::sync::Arc::new(|| true), &state);
                let entry = Entry { rows: &[row], ..Entry::default() };
                DB::enter(tx, &identity, entry).await.unwrap() == Entered::Ran(Claimed::First)
            }
            Self::Joined => DB::advance_joined(tx, row, None, None, &state, true).await.unwrap(),
            Self::List => {
                let identity = DB::identity(uuid::Uuid::new_v4(), std::sync::Arc::new(|| true), &state);
                DB::advance_rows(tx, Some(&identity), &[row]).await.unwrap() == [true]
            }
            Self::JoinedList => DB::advance_rows(tx, None, &[row]).await.unwrap() == [true],
            Self::IfFree => {
                let locked = DB::lock_rows(tx, &[row], Duration::from_mins(1), true).await.unwrap();
                locked == Locked::Advanced
            }
        }
    }
}

async fn g02_each_statement_advances_a_row_only_for_a_later_holder<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    let writer = lab.commit_under("/a").await;

    for statement in Statement::all_of::<DB>() {
        for (holder, row, passes) in successors(&writer) {
            let mut tx = lab.pool.begin().await.unwrap();
            assert_eq!(statement.advance(&lab, &mut tx, &row).await, passes, "{statement:?}, {holder}");

            let expected = if passes { &row } else { &writer };
            let stored = DB::read_row(&mut tx, TABLE, "/a").await.unwrap().unwrap();
            assert_eq!(
                [stored.token, stored.attempt, stored.writer],
                [&expected.token[..], &expected.attempt, &expected.writer],
                "{statement:?}, {holder}"
            );
            tx.rollback().await.unwrap();
        }
    }
}

/// Two grants can have the same token after a failover, and a sweep deletes the row that told them apart.
async fn g02_a_token_that_equals_the_floor_gets_no_new_row<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    let first = lab.commit_under("/a").await;
    // A second lab starts its tokens from the beginning.
    let (twin, _) = Lab::<DB>::on(lab.options.clone()).hold("/a");
    assert_eq!(twin.token().to_bytes(), first.token);
    assert_eq!(soon(clean_up(&lab.pool, Ensemble::MEMORY, Duration::ZERO)).await.unwrap(), 1);

    let mut outer = lab.pool.begin().await.unwrap();
    let origin = Origin::<DB>::Outer(&mut *outer);
    let error =
        soon(Tx::begin(origin, &twin, FENCED, &lab.background, &lab.states, GRACE)).await.unwrap_err();
    assert!(matches!(error, Error::Fenced { .. }), "{error}");
    outer.rollback().await.unwrap();

    let error = lab.begin(&twin).await.unwrap_err();
    assert!(matches!(error, Error::Fenced { .. }), "{error}");
}

/// The call has no pool, so it creates its row inside the transaction that it joins.
#[cfg(any(feature = "postgres", feature = "mysql"))]
async fn g02_a_joined_call_sees_a_floor_that_is_newer_than_its_snapshot<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    lab.commit_under("/first").await;
    let (stale, _) = lab.hold("/a");
    let mut outer = lab.beside.begin().await.unwrap();
    DB::ids(&mut outer).await.unwrap();

    lab.commit_under("/a").await;
    assert_eq!(soon(clean_up(&lab.pool, Ensemble::MEMORY, Duration::ZERO)).await.unwrap(), 2);

    let origin = Origin::<DB>::Outer(&mut *outer);
    let error =
        soon(Tx::begin(origin, &stale, FENCED, &lab.background, &lab.states, GRACE)).await.unwrap_err();
    assert!(matches!(error, Error::Fenced { .. }), "{error}");
}

/// The lab sets no short limit on the wait for a row. With that limit, the call would begin again, and would
/// then see the new floor before its insert.
#[cfg(feature = "postgres")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g02_the_function_reads_the_floor_again_after_its_insert() {
    type Db = sqlx::Postgres;
    let lab = Lab::<Db>::new().await;
    lab.commit_under("/first").await;
    let trigger = "CREATE FUNCTION hold_back() RETURNS trigger LANGUAGE plpgsql AS \
                   'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NEW; END'; \
                   CREATE TRIGGER hold_back BEFORE INSERT ON zklock_fence \
                   FOR EACH ROW EXECUTE FUNCTION hold_back()";
    Db::run(&mut lab.beside.acquire().await.unwrap(), trigger).await.unwrap();

    let mut sweep = lab.beside.begin().await.unwrap();
    let raise = "SELECT pg_advisory_xact_lock(1); \
                 UPDATE zklock_fence SET token = 'high' WHERE path LIKE 'floor:%'";
    Db::run(&mut sweep, raise).await.unwrap();
    let end_sweep = async {
        super::lab::until(|| lab.waits_for_the_fence()).await;
        sweep.commit().await.unwrap();
    };

    let (stale, _) = lab.hold("/a");
    let (begun, ()) = tokio::join!(lab.begin(&stale), end_sweep);
    assert!(matches!(begun, Err(Error::Fenced { .. })), "{begun:?}");
}
