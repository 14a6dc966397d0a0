//! `doctor`.

use serde_json::Value;
use tokio::process::Command;
use zklock::sqlx::{AssertSqlSafe, Connection as _, MySqlConnection, PgConnection, raw_sql};
use zklock_testkit::{MariaDb, PgBouncer, Postgres, Redis, ZooKeeper};

use crate::{
    admin::{connect, read_only_url},
    paused::sql,
    support::{Site, Store, finish},
};

on_every_store!(a_store_in_use_has_no_problems);
on_stores!([postgres = Postgres, mariadb = MariaDb]: leftovers_and_missing_rights_are_reported);
on_stores!([postgres = Postgres, mariadb = MariaDb]: missing_rights_on_the_fence_and_once_tables_are_reported);
on_stores!([postgres = Postgres, mariadb = MariaDb]: a_locked_table_is_named);

/// Runs `doctor` on `url`, and returns each finding as `level check: message`.
pub(crate) async fn findings(site: &Site, url: &str) -> Vec<String> {
    let finished = finish(site.zklock(&format!("--json doctor --url {url}"))).await;
    let report: Value = serde_json::from_str(&finished.stdout).unwrap_or_else(|_| panic!("{finished:?}"));
    let line = |finding: &Value| {
        let [level, check, message] =
            ["level", "check", "message"].map(|name| finding[name].as_str().unwrap());
        format!("{level} {check}: {message}")
    };
    let lines: Vec<_> = report["findings"].as_array().unwrap().iter().map(line).collect();
    let has_problem = lines.iter().any(|line| line.starts_with("warning") || line.starts_with("error"));
    finished.expect_code(has_problem.into());
    lines
}

#[track_caller]
pub(crate) fn expect(findings: &[String], starts: &[&str]) {
    for start in starts {
        assert!(findings.iter().any(|finding| finding.starts_with(start)), "no {start:?} in {findings:#?}");
    }
}

async fn a_store_in_use_has_no_problems(store: Store) {
    let site = Site::new(store).await;
    let held = connect(&site, "host").await.mutex("/job").acquire().await.unwrap();
    let found = findings(&site, &site.url).await;
    expect(&found, &["ok version", "ok list"]);
    // The test servers do not sync to disk, and the databases of other tests have lock tables too.
    let is_expected = |line: &String| {
        ["ok ", "warning durability", "note second-tables"].iter().any(|start| line.starts_with(start))
    };
    assert!(found.iter().all(is_expected) && held.is_held(), "{found:#?}");
}

async fn leftovers_and_missing_rights_are_reported(store: Store) {
    let site = Site::new(store).await;
    connect(&site, "host").await.close().await;
    let url = read_only_url(store, &site).await;
    expect(&findings(&site, &url).await, &["note rights: this"]);

    let role = url.split(['/', ':']).nth(3).unwrap();
    let grant = format!("GRANT INSERT, UPDATE ON zklock_line TO {role}");
    if store == Store::Postgres {
        let sql = format!(
            "{grant}; INSERT INTO zklock_session VALUES (gen_random_uuid(), 7, 300, 'gone:1'); \
             SET session_replication_role = replica; \
             INSERT INTO zklock_line (path, ticket, session, place, function) VALUES ('/job', 1, gen_random_uuid(), 1, 'f'); \
             CREATE SCHEMA worker; CREATE TABLE worker.zklock_line ()"
        );
        Postgres::shared().await.unwrap().sql(&site.url, &sql).await.unwrap();
        expect(
            &findings(&site, &url).await,
            &["warning second-tables: zklock_line exists in several schemas: public, worker"],
        );
    } else {
        let sql = format!(
            "{grant}; INSERT INTO zklock_session VALUES ('a', 7, 300, 'gone:1'); SET foreign_key_checks = 0; \
             INSERT INTO zklock_line (path, ticket, session, place, caller) VALUES ('/job', 1, 'b', 1, 'f')"
        );
        MariaDb::shared().await.unwrap().sql(&site.url, &sql).await.unwrap();
    }
    let found = findings(&site, &url).await;
    expect(&found, &["warning dead-session: gone:1", "warning orphan: /job"]);
    assert!(found.iter().any(|line| line.ends_with("lacks DELETE on zklock_line")), "{found:#?}");

    // The advice for an entry without a session works.
    finish(site.zklock("break /job --yes")).await.expect_code(0);
    assert!(!findings(&site, &url).await.iter().any(|line| line.contains("orphan")));
}

async fn missing_rights_on_the_fence_and_once_tables_are_reported(store: Store) {
    let (site, elsewhere) = (Site::new(store).await, Site::new(Store::Sqlite).await);
    connect(&elsewhere, "host").await.close().await;
    sql(store, &site, &finish(site.zklock("schema")).await.expect_code(0).stdout).await;
    let url = read_only_url(store, &site).await;
    let role = url.split(['/', ':']).nth(3).unwrap();
    sql(store, &site, &format!("GRANT INSERT ON zklock_fence TO {role}")).await;
    let expected = [
        "warning table-rights: this login lacks UPDATE, DELETE on zklock_fence",
        "note table-rights: this login lacks INSERT, UPDATE, DELETE on zklock_once",
    ];
    expect(&findings(&site, &url).await, &expected);

    let report = finish(elsewhere.zklock(&format!("doctor --database {url}"))).await.stdout;
    let grants: String = report.lines().filter(|line| line.trim_start().starts_with("GRANT")).collect();
    sql(store, &site, &grants).await;
    assert!(!findings(&site, &url).await.iter().any(|line| line.contains("table-rights")));
}

#[tokio::test]
async fn the_roles_that_can_use_the_tables_are_named() {
    let store = Store::Postgres;
    let site = Site::new(store).await;
    sql(store, &site, &finish(site.zklock("schema")).await.expect_code(0).stdout).await;
    assert!(!findings(&site, &site.url).await.iter().any(|line| line.contains("table-access")));

    sql(store, &site, "GRANT SELECT ON zklock_once TO PUBLIC; GRANT SELECT ON zklock_line TO pg_monitor")
        .await;
    let expected = [
        "warning table-access: every role can use public.zklock_once",
        "note table-access: besides their owner, these roles can use zklock's tables: pg_monitor",
    ];
    expect(&findings(&site, &site.url).await, &expected);

    let report = finish(site.zklock("doctor")).await.stdout;
    let revoke: String = report.lines().filter(|line| line.trim_start().starts_with("REVOKE")).collect();
    sql(store, &site, &revoke).await;
    assert!(!findings(&site, &site.url).await.iter().any(|line| line.contains("every role")));
}

#[tokio::test]
async fn a_role_that_can_read_all_tables_except_ours_gets_its_grant() {
    let store = Store::Postgres;
    let site = Site::new(store).await;
    sql(store, &site, "CREATE TABLE orders (id serial); CREATE TABLE users (id int)").await;
    let url = read_only_url(store, &site).await;
    let role = url.split(['/', ':']).nth(3).unwrap();
    let roles = format!(
        "GRANT SELECT ON orders_id_seq TO {role}; \
         CREATE ROLE {role}_partial LOGIN; GRANT SELECT ON orders TO {role}_partial; \
         CREATE ROLE {role}_anonymous; GRANT SELECT ON orders, users TO {role}_anonymous"
    );
    sql(store, &site, &roles).await;
    sql(store, &site, &finish(site.zklock("schema")).await.expect_code(0).stdout).await;
    let backups = async || {
        let mut found = findings(&site, &site.url).await;
        found.retain(|line| line.contains(" backup: "));
        found
    };
    let dump = async || Command::new("pg_dump").arg(&url).output().await.unwrap().status.success();

    let found = backups().await;
    assert_eq!(found.len(), 2, "{found:#?}");
    expect(&found, &[&format!("warning backup: the role {role} can read every table except public.zklock_")]);
    expect(&found, &[&format!("note backup: the role {role}_anonymous can read every table except")]);
    assert!(!dump().await);

    let report = finish(site.zklock("doctor")).await.stdout;
    let grant: String = report.lines().filter(|line| line.trim_start().starts_with("GRANT")).collect();
    sql(store, &site, &grant).await;
    assert_eq!(backups().await, [""; 0]);
    assert!(dump().await);
}

#[tokio::test]
async fn row_security_never_makes_a_held_lock_look_free() {
    let store = Store::Postgres;
    let site = Site::new(store).await;
    let locks = connect(&site, "host").await;
    let _held = locks.mutex("/job").acquire().await.unwrap();
    let url = read_only_url(store, &site).await;
    let as_reader = async |args: &str| finish(site.zklock(&format!("{args} --url {url}"))).await;

    for (table, policies, commands) in [
        ("zklock_line", "", &["show /job", "ls", "ls --watch", "break /job --yes"][..]),
        ("zklock_line", "CREATE POLICY few ON TABLE USING (path <> '/job')", &["show /job"]),
        ("zklock_line", "CREATE POLICY others ON TABLE TO pg_monitor USING (true)", &["show /job"]),
        ("zklock_session", "CREATE POLICY writes ON TABLE FOR UPDATE USING (true)", &["show /job"]),
        ("zklock_permits", "", &["jobs"]),
    ] {
        let restrict =
            format!("ALTER TABLE {table} ENABLE ROW LEVEL SECURITY; {}", policies.replace("TABLE", table));
        sql(store, &site, &restrict).await;
        for args in commands {
            let refused = as_reader(args).await.expect_message("row security may hide").expect_message(table);
            assert_ne!(refused.code, Some(0));
        }

        let report = as_reader("doctor").await.expect_code(1).stdout;
        assert!(report.contains(&format!("row security may hide rows of {table} from")), "{report}");
        let cure: String =
            report.lines().filter(|line| line.trim_start().starts_with("CREATE POLICY")).collect();
        sql(store, &site, &cure).await;
        as_reader("jobs").await.expect_code(0);
        assert!(as_reader("ls").await.expect_code(0).stdout.contains("/job"));
        assert!(!as_reader("doctor").await.stdout.contains("row security"));

        let narrow = format!("CREATE POLICY narrow ON {table} AS RESTRICTIVE USING (false)");
        sql(store, &site, &narrow).await;
        as_reader(commands[0]).await.expect_message("row security may hide");

        let name = cure.split_whitespace().nth(2).unwrap();
        let undo = format!(
            "DROP POLICY narrow ON {table}; DROP POLICY {name} ON {table}; ALTER TABLE {table} DISABLE ROW LEVEL SECURITY"
        );
        sql(store, &site, &undo).await;
    }
}

#[tokio::test]
async fn a_function_that_cannot_find_its_tables_is_named() {
    let store = Store::Postgres;
    let site = Site::new(store).await;
    sql(store, &site, &finish(site.zklock("schema")).await.expect_code(0).stdout).await;
    let pin = "ALTER FUNCTION zklock_until_commit_v2 SET search_path = ''; \
               ALTER FUNCTION zklock_begin_v3 SET search_path = pg_catalog, public";
    sql(store, &site, pin).await;
    let cures = async || -> Vec<String> {
        let report = finish(site.zklock("doctor")).await.stdout;
        report
            .lines()
            .map(str::trim)
            .filter(|line| line.starts_with("ALTER FUNCTION"))
            .map(str::to_owned)
            .collect()
    };

    let found = cures().await;
    assert_eq!(found, ["ALTER FUNCTION public.zklock_until_commit_v2 RESET search_path;"]);
    sql(store, &site, &found[0]).await;
    assert_eq!(cures().await, [""; 0]);
}

async fn a_locked_table_is_named(store: Store) {
    let site = Site::new(store).await;
    sql(store, &site, &finish(site.zklock("schema")).await.expect_code(0).stdout).await;
    let reader = read_only_url(store, &site).await;
    let elsewhere = format!("sqlite:shop.db --database {}", site.url);

    for (table, url) in
        [("zklock_session", &site.url), ("zklock_fence", &reader), ("zklock_once", &elsewhere)]
    {
        // These are the locks of `CLUSTER` and of `mariadb-dump`.
        let found = if store == Store::Postgres {
            let mut tool = PgConnection::connect(&site.url).await.unwrap();
            raw_sql(AssertSqlSafe(format!("BEGIN; LOCK TABLE {table}"))).execute(&mut tool).await.unwrap();
            let found = findings(&site, url).await;
            raw_sql("ROLLBACK").execute(&mut tool).await.unwrap();
            found
        } else {
            let mut tool = MySqlConnection::connect(&site.url).await.unwrap();
            raw_sql(AssertSqlSafe(format!("LOCK TABLES {table} READ LOCAL")))
                .execute(&mut tool)
                .await
                .unwrap();
            let found = findings(&site, url).await;
            raw_sql("UNLOCK TABLES").execute(&mut tool).await.unwrap();
            found
        };

        expect(&found, &[&format!("error locked-tables: {table} is locked")]);
        assert_eq!(found.len(), 1, "{found:#?}");
    }
}

#[tokio::test]
async fn the_schemas_with_once_records_are_listed() {
    let site = Site::new(Store::Postgres).await;
    let table = zklock::once_table_sql::<zklock::sqlx::Postgres>();
    let record =
        "INSERT INTO zklock_once (template, once_key, function_name, path) VALUES ('/a', 'k', 'f', '/a')";
    sql(Store::Postgres, &site, &format!("{table}; {record}")).await;
    assert!(!findings(&site, &site.url).await.iter().any(|line| line.contains("once-records")));

    for (schema, rows) in [("\"Acme's\"", record), ("unused", "")] {
        let create = format!("CREATE SCHEMA {schema}; SET search_path = {schema}; {table}; {rows}");
        sql(Store::Postgres, &site, &create).await;
    }
    let note = "note once-records: schemas whose zklock_once has records: Acme's, public";
    for url in [site.url.clone(), format!("sqlite:shop.db --database {}", site.url)] {
        let found = findings(&site, &url).await;
        assert!(found.iter().any(|line| line == note), "{found:#?}");
    }

    let reader = read_only_url(Store::Postgres, &site).await;
    expect(&findings(&site, &reader).await, &["note once-records: not checked: this role may not read"]);
}

#[tokio::test]
async fn a_missing_function_is_reported_until_it_is_added() {
    let site = Site::new(Store::Postgres).await;
    let server = Postgres::shared().await.unwrap();
    let add = async |tables| {
        let sql = finish(site.zklock(&format!("schema --tables {tables}"))).await.expect_code(0).stdout;
        server.sql(&site.url, &sql).await.unwrap();
    };
    add("locks,fence,once").await;
    expect(&findings(&site, &site.url).await, &["note function: the schema public lacks"]);
    add("function").await;
    assert!(!findings(&site, &site.url).await.iter().any(|line| line.contains(" function: ")));

    assert!(finish(site.zklock("schema")).await.stdout.contains(zklock::begin_function_sql()));
    finish(site.zklock("schema mysql --tables function")).await.expect_code(2);
}

#[tokio::test]
async fn a_pooler_is_detected() {
    let site = Site::new(Store::Postgres).await;
    connect(&site, "host").await.close().await;
    let server = Postgres::shared().await.unwrap();
    let pooler = PgBouncer::start(server, 2).await.unwrap();
    let url = site.url.replace(&format!(":{}/", server.port().unwrap()), &format!(":{}/", pooler.port()));
    expect(&findings(&site, &url).await, &["note pooler: the address", "ok list"]);
}

#[tokio::test]
async fn a_policy_that_evicts_locks_is_an_error() {
    let site = Site::new(Store::Sqlite).await;
    let server = Redis::start(&[]).await.unwrap();
    server.command("CONFIG SET maxmemory 100mb maxmemory-policy allkeys-lru").unwrap();
    expect(&findings(&site, &server.url()).await, &["error eviction", "warning tables"]);
}

#[tokio::test]
async fn a_hard_link_to_an_sqlite_database_is_reported() {
    let site = Site::new(Store::Sqlite).await;
    std::fs::write(site.file("shop.db"), "").unwrap();
    std::fs::hard_link(site.file("shop.db"), site.file("copy.db")).unwrap();
    expect(&findings(&site, &site.url).await, &["warning second-tables"]);
}

#[tokio::test]
async fn the_lock_file_of_an_sqlite_address_with_a_line_break_is_reported() {
    let site = Site::new(Store::Sqlite).await;
    connect(&site, "host").await.close().await;
    std::fs::write(site.file("shop.db\n-locks"), "").unwrap();
    expect(&findings(&site, &site.url).await, &[r#"warning second-tables: "shop.db\n-locks""#]);
}

#[tokio::test]
async fn a_missing_or_forbidden_function_of_until_commit_is_reported() {
    let site = Site::new(Store::Postgres).await;
    sql(Store::Postgres, &site, &finish(site.zklock("schema")).await.expect_code(0).stdout).await;
    let url = read_only_url(Store::Postgres, &site).await;
    for (change, finding) in [
        (
            "GRANT ALL ON zklock_fence TO PUBLIC; REVOKE ALL ON FUNCTION zklock_until_commit_v2 FROM PUBLIC",
            "note function: this role lacks EXECUTE on zklock_until_commit_v2",
        ),
        (
            "DROP FUNCTION zklock_until_commit_v2",
            "note function: the search path lacks the function zklock_until_commit_v2",
        ),
    ] {
        sql(Store::Postgres, &site, change).await;
        expect(&findings(&site, &url).await, &[finding]);
    }
}

#[tokio::test]
async fn a_trigger_that_reads_xmin_gets_a_note() {
    let site = Site::new(Store::Postgres).await;
    let schema = "CREATE TABLE accounts (); \
        CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql \
        AS 'BEGIN PERFORM OLD.xmin::text = txid_current()::text; RETURN NEW; END'; \
        CREATE TRIGGER history BEFORE UPDATE ON accounts FOR EACH ROW EXECUTE FUNCTION keep()";
    sql(Store::Postgres, &site, schema).await;

    let note = ["note triggers: the trigger history on accounts"];
    expect(&findings(&site, &site.url).await, &note);
    expect(&findings(&site, &format!("sqlite:shop.db --database {}", site.url)).await, &note);
}

#[tokio::test]
async fn a_node_that_the_login_may_not_write_gets_a_note() {
    let site = Site::new(Store::ZooKeeper).await;
    let server = ZooKeeper::shared().await.unwrap();
    let chroot = site.url.strip_prefix(&server.url()).unwrap();
    finish(site.zklock("run /jobs/report --once-per 366d --timeout 1h -- true")).await.expect_code(0);
    expect(&findings(&site, &site.url).await, &["ok lock"]);

    for (node, permissions, missing) in
        [("/jobs/report/_c_job", "ra", "WRITE"), ("/jobs/report", "rca", "DELETE"), ("/jobs", "ra", "CREATE")]
    {
        server.set_permissions(&format!("{chroot}{node}"), permissions).await.unwrap();
        let report = finish(site.zklock("doctor")).await.expect_code(0).stdout;
        let names_node =
            |line: &str| line.starts_with("note     lock") && line.contains(node) && line.contains(missing);
        assert!(report.lines().any(names_node), "{report}");
    }

    // The trials have not changed the record.
    assert!(finish(site.zklock("jobs")).await.stdout.contains("succeeded"));
}
