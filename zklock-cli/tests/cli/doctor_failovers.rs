//! `doctor` while commits wait, on replicas, and on Group Replication.

use std::time::Duration;

use zklock::{
    Locks,
    sqlx::{AssertSqlSafe, Connection as _, MySqlConnection, PgConnection, raw_sql},
};
use zklock_testkit::{Direction, MariaDb, MySqlGroup, Postgres, Proxy, wait_until};

use crate::{
    doctor::{expect, findings},
    support::{DEADLINE, Site, Store, finish},
};

/// Add a session whose heartbeat never advances, like that of a process whose commits wait.
const SILENT_ON_POSTGRES: &str = "INSERT INTO zklock_session VALUES (gen_random_uuid(), 7, 300, 'alive:1')";
const SILENT_ON_MYSQL: &str = "INSERT INTO zklock_session VALUES ('a', 7, 300, 'alive:1')";

async fn create_tables(url: &str) {
    Locks::builder(url).connect_timeout(DEADLINE).await.unwrap().close().await;
}

/// Checks that `doctor` does not advise breaking a lock or ending a connection.
#[track_caller]
fn expect_no_blame(findings: &[String]) {
    let blames =
        |line: &String| line.starts_with("warning dead-session") || line.starts_with("error locked-tables");
    assert!(!findings.iter().any(blames), "{findings:#?}");
}

/// Sends `sql` from a task of its own, because the statement is going to wait.
async fn start_on_postgres(url: &str, sql: &'static str) {
    let mut connection = PgConnection::connect(url).await.unwrap();
    tokio::spawn(async move { raw_sql(sql).execute(&mut connection).await });
}

async fn start_on_mysql(url: &str, sql: &'static str) {
    let mut connection = MySqlConnection::connect(url).await.unwrap();
    tokio::spawn(async move { raw_sql(sql).execute(&mut connection).await });
}

async fn wait_for_row(server: &Postgres, query: &str) {
    let has_row = async || !server.sql(&server.url(), query).await.unwrap().is_empty();
    wait_until(DEADLINE, query, has_row).await.unwrap();
}

#[tokio::test]
async fn a_missing_synchronous_standby_is_named() {
    let site = Site::new(Store::Sqlite).await;
    let server = Postgres::builder().setting("synchronous_commit", "on").start().await.unwrap();
    let url = server.url();
    create_tables(&url).await;
    server.sql(&url, &format!("{SILENT_ON_POSTGRES}; CREATE ROLE operator LOGIN")).await.unwrap();
    server.sql(&url, "ALTER SYSTEM SET synchronous_standby_names = '*'").await.unwrap();
    server.sql(&url, "SELECT pg_reload_conf()").await.unwrap();
    wait_for_row(&server, "SELECT 1 WHERE current_setting('synchronous_standby_names') = '*'").await;

    // The finding needs neither a waiting commit nor a privilege.
    let missing = "error replication: the server needs a synchronous standby";
    for url in
        [url.replace("postgres@", "operator@"), format!("sqlite:shop.db --database {url}"), url.clone()]
    {
        let found = findings(&site, &url).await;
        expect(&found, &[missing]);
        expect_no_blame(&found);
    }

    // A migration keeps its table locked while its commit waits.
    start_on_postgres(&url, "ALTER TABLE zklock_line ADD note text").await;
    wait_for_row(&server, "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'").await;
    let found = findings(&site, &url).await;
    expect(&found, &[missing, "note locked-tables: not checked"]);
    expect_no_blame(&found);
}

#[tokio::test]
async fn a_synchronous_standby_is_named_only_while_it_does_not_reply() {
    let site = Site::new(Store::Sqlite).await;
    let primary = Postgres::builder().setting("synchronous_commit", "on").setting("wal_sender_timeout", "0");
    let primary = primary.start().await.unwrap();
    let url = primary.url();
    create_tables(&url).await;
    let standby = Postgres::builder().standby_of(&url).start().await.unwrap();
    primary.sql(&url, "ALTER SYSTEM SET synchronous_standby_names = '*'").await.unwrap();
    primary.sql(&url, "SELECT pg_reload_conf()").await.unwrap();
    wait_for_row(&primary, "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'").await;
    primary.sql(&url, SILENT_ON_POSTGRES).await.unwrap();

    let found = findings(&site, &url).await;
    expect(&found, &["warning dead-session: alive:1"]);
    assert!(!found.iter().any(|line| line.contains(" replication: ")), "{found:#?}");

    standby.pause().unwrap();
    start_on_postgres(&url, "CREATE TABLE orders ()").await;
    wait_for_row(&primary, "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'").await;
    let found = findings(&site, &url).await;
    expect(&found, &["error replication: commits are waiting for a synchronous standby"]);
    expect_no_blame(&found);
}

#[tokio::test]
async fn a_procedure_that_keeps_committing_is_no_stall() {
    const BACKFILL: &str = "CREATE TABLE batches (id serial); CREATE PROCEDURE backfill() LANGUAGE plpgsql \
                            AS 'BEGIN LOOP INSERT INTO batches DEFAULT VALUES; COMMIT; END LOOP; END'";

    let site = Site::new(Store::Sqlite).await;
    let primary = Postgres::builder().setting("synchronous_commit", "on").start().await.unwrap();
    let url = primary.url();
    create_tables(&url).await;
    let link = Proxy::start(&url).await.unwrap();
    let _standby = Postgres::builder().standby_of(&link.url(&url)).start().await.unwrap();
    for sql in [BACKFILL, "ALTER SYSTEM SET synchronous_standby_names = '*'", "SELECT pg_reload_conf()"] {
        primary.sql(&url, sql).await.unwrap();
    }
    wait_for_row(&primary, "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'").await;

    // With this delay, the procedure spends nearly all its time waiting for the standby.
    link.delay(Duration::from_millis(20), Direction::Both);
    start_on_postgres(&url, "CALL backfill()").await;
    wait_for_row(&primary, "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'").await;

    let found = findings(&site, &url).await;
    assert!(!found.iter().any(|line| line.contains(" replication: ")), "{found:#?}");
}

#[tokio::test]
async fn a_missing_semi_synchronous_replica_is_named() {
    let site = Site::new(Store::Sqlite).await;
    let server = MariaDb::builder().option("--log-bin=log").option("--rpl-semi-sync-master-timeout=3600000");
    let server = server.start().await.unwrap();
    let url = server.create_database("shop").await.unwrap();
    create_tables(&url).await;
    let service = "CREATE USER shop@'127.0.0.1'; GRANT ALL ON * TO shop@'127.0.0.1'";
    let setup = format!("{SILENT_ON_MYSQL}; {service}; SET GLOBAL rpl_semi_sync_master_enabled = ON");
    server.sql(&url, &setup).await.unwrap();

    start_on_mysql(&url, "INSERT INTO zklock_path VALUES ('/a')").await;
    let waiting = "SELECT 1 FROM information_schema.PROCESSLIST WHERE STATE LIKE '%semi-sync%' AND TIME >= 2";
    let is_waiting = async || !server.sql(&url, waiting).await.unwrap().is_empty();
    wait_until(DEADLINE, "a waiting commit", is_waiting).await.unwrap();

    // The service's login does not see the connection that waits.
    for url in [url.replace("root@", "shop@"), url] {
        let found = findings(&site, &url).await;
        expect(&found, &["error replication: commits are waiting for a semi-synchronous replica"]);
        expect_no_blame(&found);
    }
}

#[tokio::test]
async fn a_replica_is_reported_behind_either_address() {
    let site = Site::new(Store::Sqlite).await;
    let primary = Postgres::start().await.unwrap();
    create_tables(&primary.url()).await;
    primary.sql(&primary.url(), SILENT_ON_POSTGRES).await.unwrap();
    let standby = Postgres::builder().standby_of(&primary.url()).start().await.unwrap();

    let mariadb = MariaDb::start().await.unwrap();
    let replica = mariadb.create_database("shop").await.unwrap();
    create_tables(&replica).await;
    mariadb.sql(&replica, &format!("{SILENT_ON_MYSQL}; SET GLOBAL read_only = ON")).await.unwrap();

    for (url, state) in [(standby.url(), "a standby"), (replica, "read-only")] {
        let found = findings(&site, &format!("sqlite:shop.db --database {url}")).await;
        expect(&found, &[&format!("error replica: the server of --database is {state}")]);

        let found = findings(&site, &url).await;
        expect(&found, &[&format!("error replica: the server is {state}")]);
        expect_no_blame(&found);
    }
}

#[tokio::test]
async fn a_wait_for_a_row_is_no_locked_table() {
    const LOCK_ROW: &str = "BEGIN; SELECT FROM zklock_server FOR UPDATE";

    let site = Site::new(Store::Postgres).await;
    create_tables(&site.url).await;
    let mut holder = PgConnection::connect(&site.url).await.unwrap();
    raw_sql(LOCK_ROW).execute(&mut holder).await.unwrap();
    start_on_postgres(&site.url, LOCK_ROW).await;

    let name = site.url.rsplit('/').next().unwrap();
    let waiter =
        format!("SELECT 1 FROM pg_stat_activity WHERE datname = '{name}' AND wait_event = 'transactionid'");
    wait_for_row(Postgres::shared().await.unwrap(), &waiter).await;

    let found = findings(&site, &site.url).await;
    expect(&found, &["ok list"]);
    expect_no_blame(&found);
}

#[tokio::test]
async fn a_locked_table_is_named_despite_the_limits_of_postgres() {
    let site = Site::new(Store::Postgres).await;
    create_tables(&site.url).await;
    let mut tool = PgConnection::connect(&site.url).await.unwrap();

    let name = site.url.rsplit('/').next().unwrap();
    let limits = ["idle_session_timeout", "statement_timeout"];
    let limits = limits.map(|limit| format!("ALTER DATABASE \"{name}\" SET {limit} = '1900ms';")).concat();
    raw_sql(AssertSqlSafe(limits)).execute(&mut tool).await.unwrap();
    raw_sql("BEGIN; LOCK TABLE zklock_session").execute(&mut tool).await.unwrap();

    expect(&findings(&site, &site.url).await, &["error locked-tables: zklock_session is locked"]);
}

#[tokio::test]
async fn a_locked_table_is_named_despite_the_limits_of_mariadb() {
    let site = Site::new(Store::Sqlite).await;
    let server = MariaDb::start().await.unwrap();
    let url = server.create_database("shop").await.unwrap();
    create_tables(&url).await;

    let mut tool = MySqlConnection::connect(&url).await.unwrap();
    let limits =
        "SET GLOBAL max_statement_time = 1.5, GLOBAL sql_select_limit = 0; SET GLOBAL TRANSACTION READ ONLY";
    raw_sql(limits).execute(&mut tool).await.unwrap();
    raw_sql("LOCK TABLES zklock_session READ LOCAL").execute(&mut tool).await.unwrap();

    expect(&findings(&site, &url).await, &["error locked-tables: zklock_session is locked"]);
}

#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn the_advice_for_a_group_drops_the_foreign_key_on_mysql() {
    let site = Site::new(Store::Sqlite).await;
    let group = MySqlGroup::start(1).await.unwrap();
    let primary = &group.members[0];
    let url = primary.create_database("shop").await.unwrap();
    primary.sql(&url, &finish(site.zklock("schema mysql")).await.expect_code(0).stdout).await.unwrap();
    let add_key =
        "ALTER TABLE zklock_line ADD FOREIGN KEY (session) REFERENCES zklock_session (id) ON DELETE CASCADE";
    primary.sql(&url, add_key).await.unwrap();
    expect(&findings(&site, &url).await, &["warning switchover: zklock_line has a cascading foreign key"]);

    let report = finish(site.zklock(&format!("doctor --url {url}"))).await.stdout;
    let statement = report.lines().find(|line| line.trim_start().starts_with("ALTER TABLE")).unwrap();
    primary.sql(&url, statement).await.unwrap();

    let found = findings(&site, &url).await;
    let is_about_group =
        |line: &String| ["switchover:", "cluster:", "replication:"].iter().any(|check| line.contains(check));
    assert!(!found.iter().any(is_about_group), "{found:#?}");
}

#[tokio::test]
#[ignore = "needs MySQL; run scripts/test --mysql"]
async fn a_group_without_a_majority_is_named_on_mysql() {
    let site = Site::new(Store::Sqlite).await;
    let group = MySqlGroup::start(2).await.unwrap();
    let primary = &group.members[0];
    let url = primary.create_database("shop").await.unwrap();
    create_tables(&url).await;
    primary.sql(&url, &format!("{SILENT_ON_MYSQL}; CREATE USER shop; GRANT ALL ON * TO shop")).await.unwrap();

    group.members[1].pause().unwrap();
    let wait_for = async |query| {
        let has_row = async || !primary.sql(&url, query).await.unwrap().is_empty();
        wait_until(DEADLINE, query, has_row).await.unwrap();
    };
    wait_for("SELECT 1 FROM performance_schema.replication_group_members WHERE MEMBER_STATE = 'UNREACHABLE'")
        .await;
    let found = findings(&site, &url).await;
    expect(&found, &["error replication: the group has no majority: 1 of 2 members"]);
    expect_no_blame(&found);

    // The service's login may not list the members, but it sees its own commits.
    let service = url.replace("root@", "shop@");
    start_on_mysql(&service, "INSERT INTO zklock_path VALUES ('/a')").await;
    wait_for(
        "SELECT 1 FROM information_schema.PROCESSLIST WHERE USER = 'shop' AND INFO IS NOT NULL AND TIME >= 2",
    )
    .await;
    let found = findings(&site, &service).await;
    expect(&found, &["error replication: commits are waiting for the group"]);
    expect_no_blame(&found);
}
