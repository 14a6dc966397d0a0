//! Tests the outcome of a transaction that a node of Galera has rolled back because of DDL (G12).

use sqlx::{Connection as _, MySql, MySqlConnection, Transaction};
use tokio::sync::OnceCell;
use zklock_testkit::{MariaDb, Proxy};

use super::{
    database::TestDatabase as _,
    lab::{FENCED, GRACE, Lab, connection, soon},
};
use crate::transaction::{
    body::{param::TxParam, source::Origin},
    tx::Tx,
};

/// A database on a node of Galera.
struct Node {
    /// The connections of this lab go through `proxy`.
    lab: Lab<MySql>,
    direct: Lab<MySql>,
    proxy: Proxy,
}

impl Node {
    async fn shared() -> Self {
        static SERVER: OnceCell<MariaDb> = OnceCell::const_new();

        Self::on(SERVER.get_or_try_init(|| MariaDb::builder().galera().start()).await.unwrap()).await
    }

    async fn on(server: &MariaDb) -> Self {
        let url = server.create_database("galera").await.unwrap();
        let proxy = Proxy::start(&url).await.unwrap();
        let lab = Lab::on(proxy.url(&url).parse().unwrap());
        let node = Self { lab, direct: Lab::on(url.parse().unwrap()), proxy };

        node.run("CREATE TABLE t (id bigint PRIMARY KEY, v bigint)").await;
        // This transaction creates the fence row, and has a lower token than those of the tests.
        node.direct.begin(&node.lab.hold("/a").0).await.unwrap().commit().await.unwrap();
        node
    }

    async fn run(&self, text: &'static str) {
        MySql::run(&mut self.direct.beside.acquire().await.unwrap(), text).await.unwrap();
    }

    /// Rolls back every open transaction that has used the table `t`.
    async fn migrate(&self) {
        self.run("ALTER TABLE t COMMENT 'migrated'").await;
    }

    async fn join<'a>(&self, outer: &'a mut MySqlConnection) -> Tx<'a, MySql> {
        let (hold, _) = self.lab.hold("/a");
        let Lab { background, states, .. } = &self.lab;
        soon(Tx::begin(Origin::Outer(outer), &hold, FENCED, background, states, GRACE)).await.unwrap()
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g12_a_conflict_before_commit_proves_a_rollback_only_if_no_write_can_remain() {
    // A non-transactional table affects all databases of its server.
    let server = MariaDb::builder().galera().start().await.unwrap();
    let node = Node::on(&server).await;
    let may_have_committed = async |body: &'static str| {
        let mut tx = node.lab.begin(&node.lab.hold("/a").0).await.unwrap();
        MySql::run(connection(&mut tx), body).await.unwrap();
        node.migrate().await;
        soon(tx.commit()).await.unwrap_err().may_have_committed()
    };

    assert!(!may_have_committed("INSERT INTO t VALUES (1, 0)").await);

    let is_reported = may_have_committed("INSERT INTO t VALUES (2, 0); COMMIT; INSERT INTO t VALUES (3, 0)");
    assert!(is_reported.await, "a commit by the body was reported as undone");

    node.run("CREATE TABLE log (id int) ENGINE = MyISAM").await;
    let is_reported = may_have_committed("INSERT INTO t VALUES (4, 0); INSERT INTO log VALUES (4)");
    assert!(is_reported.await, "a write to MyISAM was reported as undone");

    assert_eq!(node.direct.ids().await, [2]);
}

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g12_an_interruption_does_not_make_a_pool_overlook_its_cluster() {
    let Node { lab, direct, proxy } = Node::shared().await;
    // The first of these queries only decides whether to log a warning.
    let question = proxy.interrupt("'wsrep_on'", 2, 0);
    if let Ok(first) = lab.begin(&lab.hold("/a").0).await {
        soon(first.rollback()).await;
    }
    assert!(question.has_fired());

    let mut tx = lab.begin(&lab.hold("/a").0).await.unwrap();
    MySql::fail(connection(&mut tx)).await.unwrap_err();
    MySql::insert(connection(&mut tx), 1).await.unwrap();
    soon(tx.rollback()).await;
    assert!(direct.ids().await.is_empty(), "`autocommit` was on");
}

#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g12_a_joined_call_notices_a_conflict_just_after_its_rollback() {
    let node = Node::shared().await;
    let mut outer = node.lab.pool.begin().await.unwrap();
    MySql::insert(&mut outer, 1).await.unwrap();
    let tx = node.join(&mut outer).await;

    // The first of these statements precedes the rollback to the savepoint, and the second follows it.
    let search = node.proxy.hold_request("SHOW WARNINGS", 2);
    let migration = async {
        search.fired().await.unwrap();
        node.migrate().await;
        search.release();
    };
    let ((is_undone, _), ()) = tokio::join!(soon(tx.rollback_after_body()), migration);

    assert!(!is_undone, "the call has taken the caller's transaction for intact");
}

/// After a failed nested BEGIN, sqlx no longer counts the call's savepoint, so no queued rollback fails the COMMIT.
#[tokio::test]
#[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
async fn g12_an_unconfirmed_conflict_before_a_joined_body_fails_the_callers_commit() {
    let node = Node::shared().await;
    let mut pooled = node.lab.pool.acquire().await.unwrap();
    let mut outer = pooled.begin().await.unwrap();
    MySql::insert(&mut outer, 1).await.unwrap();
    let mut tx = node.join(&mut outer).await;

    node.migrate().await;
    let error = soon(<Transaction<'_, MySql>>::open(&mut tx)).await.unwrap_err();
    let confirmation = node.proxy.interrupt("zklock_fence", 1, 0);
    soon(tx.rollback_after(error)).await;
    assert!(confirmation.has_fired());

    assert!(soon(outer.commit()).await.is_err(), "the COMMIT of a lost transaction has succeeded");
    assert!(node.direct.ids().await.is_empty());
}
