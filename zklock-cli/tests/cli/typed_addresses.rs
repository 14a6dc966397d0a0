//! A mistyped address, variable or credential gives the clean result, or a message that names the mistake.

use crate::support::{BINARY, Site, Store, finish, finish_typed};

const RUN: &str = "run /job --url {} -- true";

on_stores!([postgres = Postgres, mariadb = MariaDb, redis = Redis]: a_raw_percent_sign_in_a_password_is_named);

async fn a_raw_percent_sign_in_a_password_is_named(store: Store) {
    let site = Site::new(store).await;
    let (scheme, rest) = site.url.split_once("://").unwrap();
    let url = format!("{scheme}://app:hunter2%ab@{}", rest.rsplit('@').next().unwrap());
    finish_typed(&site, RUN, &url).await.expect_code(125).expect_message("write `%` as %25");
}

#[tokio::test]
async fn an_sqlite_address_that_misses_the_database_gets_a_warning() {
    let site = Site::new(Store::Sqlite).await;
    std::fs::write(site.file("shop.db"), "").unwrap();
    assert_eq!(finish_typed(&site, RUN, "sqlite:shop.db").await.expect_code(0).stderr, "");
    for (end, cause) in [
        (" # live", "a comment"),
        ("”", "quote"),
        ("\u{a0}", "blank"),
        (";Password=hunter2", "separator"),
        (".$STAGE", "not expanded"),
        ("-locks", "remove `-locks`"),
        ("?mode=memory", "no other process"),
        ("x", "there is no database"),
        // The lock file that the last run created must not silence the warning.
        ("x?mode=rwc", "there is no database"),
    ] {
        finish_typed(&site, RUN, &format!("sqlite:shop.db{end}")).await.expect_code(0).expect_message(cause);
    }
}

#[tokio::test]
#[ignore = "needs the right to create mount namespaces; run `cargo test -p zklock-cli --test cli mounted -- --ignored`"]
async fn an_sqlite_file_must_be_mounted_with_its_folder() {
    let site = Site::new(Store::Sqlite).await;
    std::fs::create_dir(site.file("data")).unwrap();
    std::fs::write(site.file("data/shop.db"), "").unwrap();

    let run_with = async |mount: &str| {
        let script =
            format!("mount --bind {mount} {mount} && exec \"$0\" run /job --url sqlite:data/shop.db -- true");
        let mut command = site.command("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", &script, BINARY]);
        finish(command).await
    };
    run_with("data/shop.db").await.expect_code(125).expect_message("mount the folder");
    run_with("data").await.expect_code(0);
}

#[tokio::test]
async fn a_damaged_postgres_variable_is_named() {
    let site = Site::new(Store::Postgres).await;
    for (name, value, cause) in [
        ("PGSSLMODE", "verify-full\r", "a stray blank"),
        ("PGSSLMODE", "\"verify-full\"", "a stray quote"),
        ("PGSSLMODE", "verify_full", "an invalid value"),
        ("PGHOSTADDR", "127.0.0.1 # live", "a comment"),
        ("PGOPTIONS", "-c search_path=$SCHEMA,public", "a variable"),
        ("PGPASSWORD", "hunter2\n", "a stray blank"),
    ] {
        let mut command = site.run("", "true");
        command.env(name, value);
        let code = if name == "PGSSLMODE" { 125 } else { 0 };
        finish(command).await.expect_code(code).expect_message(&format!("{name} has {cause}"));
    }
}

#[tokio::test]
async fn a_damaged_chroot_or_zookeeper_credential_still_works_with_a_warning() {
    let site = Site::new(Store::ZooKeeper).await;
    for (end, cause) in [("/a”", "quote"), ("/a-$STAGE", "not expanded"), ("/a？b", "full-width")] {
        finish_typed(&site, RUN, &format!("{}{end}", site.url)).await.expect_code(0).expect_message(cause);
    }
    for (auth, cause) in [("me:hunter2\r", "line break"), ("'me:hunter2'", "quote"), ("hunter2", "USER:")] {
        finish_typed(&site, "ls --zookeeper-auth {}", auth).await.expect_code(0).expect_message(cause);
    }
}

#[tokio::test]
async fn text_around_an_address_is_named() {
    let site = Site::new(Store::Sqlite).await;
    for (typed, cause) in [
        ("DATABASE_URL=postgres://app:hunter2@db.invalid/shop", "starts with \"DATABASE_URL=\""),
        ("psql 'postgresql://app:hunter2@db.invalid/shop'", "starts with \"psql\""),
        ("redis-cli -a hunter2 -u redis://db.invalid", "before `redis`"),
        ("url: sqlite:shop.db", "starts with \"url:\""),
        ("«sqlite:shop.db»", "remove the quotes"),
        ("${DATABASE_URL}", "not expanded"),
    ] {
        finish_typed(&site, "ls --url {}", typed).await.expect_code(1).expect_message(cause);
        finish_typed(&site, "adopt --database {}", typed).await.expect_code(2).expect_message(cause);
    }
}

#[tokio::test]
async fn a_password_after_a_full_width_colon_is_not_shown() {
    let site = Site::new(Store::Postgres).await;
    let url = site.url.replace('@', "：hunter2@");
    for args in [RUN, "ls --url {}"] {
        finish_typed(&site, args, &url).await.expect_message("full-width colon");
    }
}

#[tokio::test]
async fn doctor_and_schema_ignore_a_byte_order_mark() {
    let site = Site::new(Store::Redis).await;
    let report = finish_typed(&site, "doctor --url \u{feff}{}", &site.url).await.stdout;
    assert!(report.contains("version:") && !report.contains("connection:"), "{report}");
    finish(site.zklock("schema --url \u{feff}sqlite:shop.db")).await.expect_code(0);
}

#[tokio::test]
async fn postgres_errors_quote_no_source_line() {
    let mut site = Site::new(Store::Postgres).await;
    site.url += "_missing";
    for args in ["run /job -- true", "ls", "doctor", "adopt --yes"] {
        let failed = finish(site.zklock(args)).await;
        let text = failed.stdout + &failed.stderr;
        assert!(text.contains("does not exist") && !text.contains("at line"), "{text}");
    }
}

#[tokio::test]
async fn a_variable_that_the_address_overrides_gets_no_warning() {
    let mut site = Site::new(Store::Postgres).await;
    site.url += "?sslmode=disable";
    let mut command = site.run("", "true");
    command.envs([("PGPORT", ""), ("PGSSLMODE", ""), ("PGUSER", "$USER")]);
    let finished = finish(command).await.expect_code(0);
    assert!(!finished.stderr.contains("the variable"), "{finished:?}");
}

#[tokio::test]
async fn percent_escapes_silence_the_warning_about_an_sqlite_name() {
    let site = Site::new(Store::Sqlite).await;
    std::fs::write(site.file("shop #2.db"), "").unwrap();
    finish_typed(&site, RUN, "sqlite:shop #2.db").await.expect_code(0).expect_message("percent-encode");
    assert_eq!(finish_typed(&site, RUN, "sqlite:shop %232.db").await.expect_code(0).stderr, "");
}

#[tokio::test]
async fn an_address_in_another_format_is_explained_without_its_password() {
    // This is `redis://:hunter2@cache.invalid/0`.
    const ENCODED: &str = "cmVkaXM6Ly86aHVudGVyMkBjYWNoZS5pbnZhbGlkLzA=";

    let site = Site::new(Store::Sqlite).await;
    for (address, cause) in [
        (ENCODED, "base64"),
        ("cache.invalid:6379,1,hunter2", "list of fields"),
        ("redis://cache.invalid:6379,1,hunter2", "redis://user:password@host"),
        ("mysql://app:hunter2@tcp(db.invalid:3306)/shop", "Go's driver"),
        ("app:hunter2@tcp(db.invalid:3306)/shop", "Go's driver"),
    ] {
        finish_typed(&site, "jobs --url {}", address).await.expect_code(1).expect_message(cause);

        for args in [RUN, "jobs {}", "doctor {}", "doctor --database {}"] {
            let output = format!("{:?}", finish_typed(&site, args, address).await);
            assert!(!output.contains("hunter2") && !output.contains(&ENCODED[12..20]), "{args}: {output}");
        }
    }
}
