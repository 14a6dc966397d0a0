//! What the command tells its user: notices, advice, and the name of a job.

use crate::{
    admin::{json, read_only_url},
    paused::sql,
    support::{BINARY, Running, Site, Store, finish, finish_try},
    terminal::Terminal,
};

on_every_store!(ls_shows_the_program_of_a_job_without_its_arguments);
on_stores!([postgres = Postgres, mariadb = MariaDb]: the_sql_for_missing_tables_can_be_pasted, the_grants_that_doctor_advises_are_enough);

async fn ls_shows_the_program_of_a_job_without_its_arguments(store: Store) {
    let site = Site::new(store).await;
    let program = format!("./{}/it's \\ü\n", "x".repeat(250));
    std::fs::create_dir(site.file(&"x".repeat(250))).unwrap();
    std::os::unix::fs::symlink("/bin/sh", site.file(&program)).unwrap();
    let mut command = site.zklock("run /job --");
    command.args([&program, "-c", "echo held; cat # secret"]);
    let mut holder = Running::start(command);
    holder.line().await;

    let expected = format!("zklock run {}/it's \\???", "x".repeat(70));
    assert_eq!(json(&site, "ls").await["locks"][0]["holders"][0]["function"], expected);
    holder.finish().await.expect_code(0);
}

#[tokio::test]
async fn a_waiting_job_names_the_holder_on_a_terminal_or_on_request() {
    const NOTICE: &str = "waiting for lock \"/job\", which is held by nightly (zklock run sh";
    let site = Site::new(Store::Sqlite).await;
    let mut holder = Running::start(site.run("--identity nightly", "echo held; cat"));
    holder.line().await;
    let quiet = Running::start(site.run("", "true"));
    site.wait_for_queue(2).await;

    let mut terminal = Terminal::start(&site, r#""$ZKLOCK" run /job -- echo started"#);
    terminal.expect(NOTICE).await;
    let mut command = site.command("sh");
    command.args(["-c", r#"exec "$0" run /job -v -- echo started 2>&1"#, BINARY]);
    let mut verbose = Running::start(command);
    while !verbose.line().await.contains(NOTICE) {}

    holder.finish().await.expect_code(0);
    assert!(!terminal.expect("started").await.contains("waiting for"));
    while verbose.line().await != "started" {}
    assert_eq!(quiet.finish().await.expect_code(0).stderr, "");
}

#[tokio::test]
async fn errors_name_flags_instead_of_rust_methods() {
    let site = Site::new(Store::Sqlite).await;
    let mut holder = Running::start(site.run("--permits 1", "echo held; cat"));
    holder.line().await;
    for (options, code, advice) in [
        ("-n --permits 1", 75, "wait longer with --wait"),
        ("-n --permits 1 --at-least 1h", 75, "keeps the lock for its --at-least period"),
        ("-n --permits 1 --at-least 0s", 75, "wait longer with --wait"),
        ("-n --permits 2", 125, "pass that number to --permits"),
        ("--session-timeout 10ms", 125, "--session-timeout of 10ms is too short"),
        ("--url nonsense", 125, "or \"zk://host:port,host:port/chroot\"\n"),
        ("--url zk://me:secret@127.0.0.1", 125, "must be set with --zookeeper-auth"),
    ] {
        let failed = finish_try(|| site.run(options, "true")).await.expect_code(code);
        assert!(failed.stderr.contains(advice) && !failed.stderr.contains("::"), "{failed:?}");
    }
    holder.finish().await.expect_code(0);
}

/// Returns the lines that follow the message of a failed `zklock run`.
async fn advised_sql(site: &Site, options: &str) -> String {
    let failed = finish(site.run(options, "true")).await.expect_code(125);
    failed.stderr.split_once(":\n").unwrap_or_else(|| panic!("{failed:?}")).1.to_owned()
}

async fn the_sql_for_missing_tables_can_be_pasted(store: Store) {
    let site = Site::new(store).await;
    sql(store, &site, &advised_sql(&site, "--no-migrate").await).await;
    finish(site.run("--no-migrate", "true")).await.expect_code(0);
}

/// Checks that the login at `url` can take, list and release locks without a warning.
async fn expect_all_rights(site: &Site, url: &str) {
    let mut command = site.run("--permits 2", &format!("'{BINARY}' ls"));
    command.env("ZKLOCK_URL", url);
    let listed = finish(command).await.expect_code(0);
    assert!(listed.stdout.contains("/job") && listed.stderr.is_empty(), "{listed:?}");
    let report = finish(site.zklock(&format!("doctor --url {url}"))).await.stdout;
    assert!(!report.contains(" rights: "), "{report}");
}

#[tokio::test]
async fn the_grants_that_run_advises_on_postgres_are_enough() {
    let site = Site::new(Store::Postgres).await;
    finish(site.run("", "true")).await.expect_code(0);
    let role = format!("App-{}", site.url.rsplit('/').next().unwrap());
    sql(Store::Postgres, &site, &format!("CREATE ROLE \"{role}\" LOGIN")).await;
    let url = site.url.replace("postgres@", &format!("{role}@"));
    sql(Store::Postgres, &site, &advised_sql(&site, &format!("--url {url}")).await).await;
    expect_all_rights(&site, &url).await;
}

async fn the_grants_that_doctor_advises_are_enough(store: Store) {
    // `doctor` treats a login that may insert queue entries as a service, and any other as an operator.
    for is_service in [false, true] {
        let site = Site::new(store).await;
        finish(site.run("", "true")).await.expect_code(0);
        let url = read_only_url(store, &site).await;
        if is_service {
            let role = url.split(['/', ':']).nth(3).unwrap();
            sql(store, &site, &format!("GRANT INSERT ON zklock_line TO {role}")).await;
        }
        let report = finish(site.zklock(&format!("doctor --url {url}"))).await.stdout;
        let grants: String = report.lines().filter(|line| line.trim_start().starts_with("GRANT")).collect();
        sql(store, &site, &grants).await;
        expect_all_rights(&site, &url).await;
    }
}

#[tokio::test]
async fn the_examples_in_the_help_are_valid_command_lines() {
    let site = Site::new(Store::Sqlite).await;
    let help = finish(site.zklock("run --help")).await.expect_code(0).stdout;
    let examples: Vec<_> = help.lines().filter_map(|line| line.trim().strip_prefix("zklock run /")).collect();
    assert!(examples.len() >= 3, "{help}");
    for example in examples {
        let options = example.split_once(" -- ").unwrap().0.replace("30s", "1ms");
        finish(site.zklock(&format!("run /{options} -- true"))).await.expect_code(0);
    }
}
