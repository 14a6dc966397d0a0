//! Tests of the detector of stale reads, with inner locks that no lock store has granted.

use std::{pin::pin, sync::Arc};

use sqlx::ConnectOptions as _;

use super::{
    database::TestDatabase,
    lab::{Lab, UNFENCED, connection, soon, until},
    on_each_server,
};
use crate::{
    Locks,
    error::Error,
    hold::{Hold, Lease},
    kind::Kind,
    options::LockOptions,
    token::Ensemble,
    transaction::{
        driver::snapshots::ReadCounters,
        pool::tables::TABLE,
        spec::{Isolation, TxSpec},
        stale_reads::{Detector, stale_read_error},
        tx::Tx,
    },
};

on_each_server!(
    g02_a_list_writes_its_rows_although_another_store_orders_one_of_its_paths,
    g02_reads_that_cannot_be_counted_prevent_the_commit,
    g04_an_inner_reader_waits_for_a_writer_even_outside_the_admission_loop,
);

/// An unfenced transaction, in which a test runs the steps of inner calls.
struct Outer<'l, DB: TestDatabase> {
    lab: &'l Lab<DB>,
    locks: Locks,
    hold: Arc<Hold>,
    tx: Tx<'static, DB>,
}

impl<'l, DB: TestDatabase> Outer<'l, DB> {
    async fn begin(lab: &'l Lab<DB>, isolation: Isolation) -> Self {
        let (hold, _) = lab.hold("/outer");
        let spec = TxSpec { isolation: Some(isolation), ..UNFENCED };
        let tx = lab.begin_on(&lab.beside, &hold, spec).await.unwrap();
        Self { lab, locks: Locks::memory(), hold, tx }
    }

    async fn enter(&mut self, inner: &Arc<Hold>) {
        let outer = self.tx.running().unwrap().clone();
        let detector = Detector { outer: &outer, states: &self.lab.states, store: self.locks.store() };
        soon(detector.before_body(connection(&mut self.tx), inner, inner)).await.unwrap();
    }

    async fn commit(mut self) -> Result<(), Error> {
        let outer = self.tx.running().unwrap().clone();
        let detector = Detector { outer: &outer, states: &self.lab.states, store: self.locks.store() };
        match soon(detector.before_commit(&mut self.tx, &self.hold, Vec::new())).await {
            Ok(()) => soon(self.tx.commit()).await,
            Err(error) => {
                soon(self.tx.rollback()).await;
                Err(error)
            }
        }
    }
}

fn reader<DB: TestDatabase>(lab: &Lab<DB>, path: &str) -> Arc<Hold> {
    let options = LockOptions { kind: Kind::Read, timeout: None, wait: None, function: "tests::reader" };
    Hold::nested(&lab.hold(path).0, options)
}

/// Without that write, the next holder of the other path could not notice that its snapshot is outdated.
async fn g02_a_list_writes_its_rows_although_another_store_orders_one_of_its_paths<DB: TestDatabase>() {
    let lab = Lab::<DB>::new().await;
    lab.commit_under("/a").await;
    lab.commit_under("/b").await;

    let mut outer = Outer::begin(&lab, Isolation::RepeatableRead).await;
    let (earlier, _) = lab.granted("/a", None, Ensemble::new(uuid::Uuid::new_v4()), Lease::unlimited());
    outer.tx.running().unwrap().inner_locks.note_earlier_lock(&earlier);
    let parts = ["/a", "/b"].map(|path| lab.hold(path).0);
    let list = Hold::several(&parts);
    outer.enter(&list).await;
    outer.commit().await.unwrap();

    let stored = DB::read_row(&mut lab.pool.acquire().await.unwrap(), TABLE, "/b").await.unwrap();
    assert_eq!(stored.unwrap().token, parts[1].token().to_bytes());
}

async fn g02_reads_that_cannot_be_counted_prevent_the_commit<DB: TestDatabase>() {
    let direct = Lab::<DB>::new().await;
    let proxy = zklock_testkit::Proxy::start(direct.options.to_url_lossy().as_str()).await.unwrap();
    let lab = Lab::<DB>::on(DB::through_proxy(&direct.options, proxy.addr().port()));
    let mut connection = lab.pool.acquire().await.unwrap();

    let count = if DB::NAME == "PostgreSQL" { "pg_stat_get_xact_numscans" } else { "Com_select" };
    let interruption = proxy.interrupt(count, 1, 0);
    let since = ReadCounters { selects: 0, last: 0 };
    let error = soon(stale_read_error::<DB>(&mut connection, &lab.hold("/a").0, since)).await;

    assert!(interruption.has_fired());
    assert!(matches!(error, Some(Error::NotCommitted { .. })), "{error:?}");
}

/// A reader that runs its statements through SeaORM reaches the detector only with its first statement.
async fn g04_an_inner_reader_waits_for_a_writer_even_outside_the_admission_loop<DB: TestDatabase>() {
    let waiting = if DB::NAME == "PostgreSQL" {
        "SELECT count(*) FROM pg_stat_activity \
         WHERE datname = current_database() AND wait_event_type = 'Lock'"
    } else {
        // Only the reader's wait has a time limit. This also counts a wait that is about to begin.
        "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
         WHERE DB = DATABASE() AND ID <> CONNECTION_ID() AND INFO LIKE '%max_statement_time = 60%'"
    };
    let lab = Lab::<DB>::new().await;
    let (write_lock, _) = lab.hold("/a");
    let mut writer = lab.begin(&write_lock).await.unwrap();
    DB::insert(connection(&mut writer), 1).await.unwrap();

    let mut outer = Outer::begin(&lab, Isolation::ReadCommitted).await;
    let read_lock = reader(&lab, "/a");
    {
        let mut enter = pin!(outer.enter(&read_lock));
        let is_waiting = || async {
            DB::select_number(&mut lab.beside.acquire().await.unwrap(), waiting).await.unwrap() > 0
        };
        tokio::select! {
            () = &mut enter => panic!("the reader has passed the open writer"),
            () = until(is_waiting) => {}
        }
        soon(writer.commit()).await.unwrap();
        enter.await;
    }

    assert!(DB::ids(connection(&mut outer.tx)).await.unwrap().contains(&1));
    outer.commit().await.unwrap();
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g02_postgres_refuses_a_read_behind_a_writer_that_the_snapshot_lacks() {
    type Db = sqlx::Postgres;
    let lab = Lab::<Db>::new().await;
    lab.commit_under("/a").await;

    for commits_first in [true, false] {
        let (write_lock, _) = lab.hold("/a");
        let mut writer = Some(lab.begin(&write_lock).await.unwrap());
        let mut outer = Outer::begin(&lab, Isolation::RepeatableRead).await;
        if commits_first {
            soon(writer.take().unwrap().commit()).await.unwrap();
        }

        let (inner, _) = lab.hold("/a");
        outer.enter(&inner).await;
        Db::ids(connection(&mut outer.tx)).await.unwrap();
        if let Some(writer) = writer {
            soon(writer.commit()).await.unwrap();
        }

        let error = outer.commit().await.unwrap_err();
        assert!(error.to_string().contains("older than its lock"), "{commits_first}: {error}");
    }
}

#[cfg(feature = "mysql")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g02_mariadb_checks_a_read_of_a_view_against_every_earlier_lock() {
    type Db = sqlx::MySql;
    let lab = Lab::<Db>::new().await;
    let view = "CREATE VIEW sums AS SELECT id, SUM(v) AS total FROM t GROUP BY id";
    Db::run(&mut lab.pool.acquire().await.unwrap(), view).await.unwrap();
    lab.commit_under("/a").await;
    lab.commit_under("/b").await;

    for (read, commits) in
        [("SELECT v FROM t FOR UPDATE", true), ("SELECT total FROM sums FOR UPDATE", false)]
    {
        let mut outer = Outer::begin(&lab, Isolation::RepeatableRead).await;
        Db::ids(connection(&mut outer.tx)).await.unwrap();
        lab.commit_under("/a").await;

        let inner_locks = ["/a", "/b"].map(|path| lab.hold(path).0);
        for inner in &inner_locks {
            outer.enter(inner).await;
        }
        Db::run(connection(&mut outer.tx), read).await.unwrap();

        let result = outer.commit().await;
        let is_refused = format!("{result:?}").contains("older than its lock");
        assert!(if commits { result.is_ok() } else { is_refused }, "{read}: {result:?}");
    }
}

/// The first call writes the outdated row, which then looks current to the transaction.
#[cfg(feature = "mysql")]
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g02_mariadb_remembers_an_outdated_row_for_a_later_list() {
    use super::lab::{FENCED, GRACE};
    use crate::transaction::body::source::Origin;

    type Db = sqlx::MySql;
    const LIST: [&str; 6] = ["/a", "/b", "/c", "/d", "/e", "/f"];
    let lab = Lab::<Db>::new().await;
    for path in LIST {
        lab.commit_under(path).await;
    }

    let mut outer = lab.beside.begin().await.unwrap();
    Db::ids(&mut outer).await.unwrap();
    lab.commit_under("/d").await;

    for paths in [&["/d"][..], &LIST] {
        let parts: Vec<_> = paths.iter().map(|path| lab.hold(path).0).collect();
        let hold = Hold::several(&parts);
        let origin = Origin::<Db>::Outer(&mut *outer);
        let joined =
            soon(Tx::begin(origin, &hold, FENCED, &lab.background, &lab.states, GRACE)).await.unwrap();
        assert!(joined.has_stale_snapshot(), "{paths:?}");
        soon(joined.commit()).await.unwrap();
    }
}
