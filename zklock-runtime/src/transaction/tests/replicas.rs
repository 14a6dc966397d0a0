//! Tests what a separate connection may conclude while a server waits for a replica, or after a failover.

#[cfg(feature = "postgres")]
mod standby {
    use sqlx::Postgres;

    use crate::transaction::{
        driver::{Abort as _, CommitOutcome, Options, replicas::Replicas as _},
        tests::{
            database::TestDatabase as _,
            lab::{Lab, connection, soon},
        },
    };

    #[tokio::test]
    #[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
    async fn g12_a_promoted_standby_confirms_neither_an_abort_nor_a_commit_that_it_lacks() {
        let primary = zklock_testkit::Postgres::builder().setting("synchronous_commit", "local");
        let primary = primary.setting("synchronous_standby_names", "absent").start().await.unwrap();
        let lab = Lab::<Postgres>::on(primary.url().parse().unwrap());
        lab.begin(&lab.hold("/a").0).await.unwrap().commit().await.unwrap();

        let standby = zklock_testkit::Postgres::builder().standby_of(&primary.url()).start().await.unwrap();
        standby.sql(&standby.url(), "SELECT pg_promote()").await.unwrap();
        let promoted: Options<Postgres> = standby.url().parse().unwrap();

        let mut tx = lab.begin(&lab.hold("/a").0).await.unwrap();
        let running = tx.running().unwrap().clone();
        let identity = &running.identity;
        let row = running.row.as_ref().unwrap();
        let has_ended = soon(Postgres::stop(&promoted, identity, Some(row))).await.unwrap();
        assert!(!has_ended, "the transaction is still open on the primary");

        // zklock's own COMMIT would record that this transaction needs no standby.
        Postgres::run(connection(&mut tx), Postgres::EARLY_COMMIT).await.unwrap();
        let outcome = soon(Postgres::resolve(&lab.options, identity, row)).await.unwrap();
        assert_eq!(outcome, Some(CommitOutcome::Committed));

        assert!(soon(Postgres::begin_proof(&promoted, identity, row)).await.is_err());
        assert!(soon(Postgres::begin_proof(&lab.options, identity, row)).await.unwrap().is_some());
    }
}

#[cfg(feature = "mysql")]
mod semi_sync {
    use std::pin::pin;

    use sqlx::MySql;
    use zklock_testkit::{MariaDb, Proxy};

    use crate::transaction::{
        driver::{Abort as _, CommitOutcome, Options, replicas::Replicas as _},
        tests::lab::{Lab, soon, until},
    };

    /// Starts a server that has no replica, and returns the URL of a new database on it.
    async fn start() -> (MariaDb, String) {
        let server = MariaDb::builder().option("--log-bin=log");
        let server = server.option("--rpl-semi-sync-master-timeout=600000").start().await.unwrap();
        let url = server.create_database("replicas").await.unwrap();
        (server, url)
    }

    async fn wait_for_replicas(server: &MariaDb, waits: bool) {
        let text = format!("SET GLOBAL rpl_semi_sync_master_enabled = {waits}");
        server.sql(&server.url(), &text).await.unwrap();
    }

    /// The wait for a replica also stands for a slow disk, which no later proof would cover.
    #[tokio::test]
    #[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
    async fn g12_a_lookup_waits_until_a_visible_commit_has_finished() {
        let (server, url) = start().await;
        let lab = Lab::<MySql>::on(url.parse().unwrap());
        let proxy = Proxy::start(&url).await.unwrap();
        let proxied: Options<MySql> = proxy.url(&url).parse().unwrap();

        let tx = lab.begin(&lab.hold("/a").0).await.unwrap();
        let running = tx.running().unwrap().clone();
        wait_for_replicas(&server, true).await;
        let commit = tokio::spawn(tx.commit());

        let polls = proxy.count("INFO = 'COMMIT'");
        let mut lookup = pin!(MySql::resolve(&proxied, &running.identity, running.row.as_ref().unwrap()));
        tokio::select! {
            outcome = &mut lookup => panic!("the lookup has returned {outcome:?} during the COMMIT"),
            () = until(async || polls.seen() > 1) => {}
        }

        wait_for_replicas(&server, false).await;
        assert_eq!(soon(lookup).await.unwrap(), Some(CommitOutcome::Committed));
        soon(commit).await.unwrap().unwrap();
    }

    #[tokio::test]
    #[cfg_attr(not(feature = "_all-tests"), ignore = "needs a server; run scripts/test")]
    async fn g12_another_server_cannot_prove_that_the_replicas_have_a_commit() {
        let other = Lab::<MySql>::new().await;
        other.begin(&other.hold("/a").0).await.unwrap().commit().await.unwrap();

        let (server, url) = start().await;
        let lab = Lab::<MySql>::on(url.parse().unwrap());
        let tx = lab.begin(&lab.hold("/a").0).await.unwrap();
        let running = tx.running().unwrap().clone();
        soon(tx.commit()).await.unwrap();
        wait_for_replicas(&server, true).await;

        let identity = &running.identity;
        let row = running.row.as_ref().unwrap();
        let outcome = soon(MySql::resolve(&lab.options, identity, row)).await.unwrap();
        assert_eq!(outcome, Some(CommitOutcome::Committed));

        assert!(soon(MySql::begin_proof(&other.options, identity, row)).await.is_err());
        assert!(soon(MySql::begin_proof(&lab.options, identity, row)).await.unwrap().is_some());
    }
}
