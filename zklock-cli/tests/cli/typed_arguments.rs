//! The messages about mistyped, misplaced and oversized arguments.

use std::{fs, os::unix::fs::PermissionsExt};

use zklock::{
    LockPath,
    sqlx::{self, SqlitePool},
};

use crate::{
    admin::json,
    support::{Running, Site, Store, finish, finish_typed},
};

/// Returns a site whose lock file exists.
async fn used_site() -> Site {
    let site = Site::new(Store::Sqlite).await;
    site.locks().await.close().await;
    site
}

#[tokio::test]
async fn no_argument_is_repeated_with_a_password_or_at_full_length() {
    let site = used_site().await;
    let long = "x".repeat(100_000);
    for args in [
        "{}",
        "ls {}",
        "ls --{}",
        "ls --url sqlite:{}/a",
        "show {}",
        "show /{}/",
        "show hash:{}",
        "break /job --entry {}",
        "doctor {}",
        "adopt --path {}",
        "schema {}",
        "run {} -- true",
        "run /job {}",
        "run /job --wait 1{} -- true",
        "run /job -- {}",
    ] {
        for typed in ["postgres://app:hunter2@db.invalid/shop", "host=db password=hunter2", &long] {
            let message = finish_typed(&site, args, typed).await.stderr;
            assert!(
                (1..1500).contains(&message.len()) && !message.contains("hunter2"),
                "{args}: {message:.2000}"
            );
        }
    }
}

#[tokio::test]
async fn an_address_as_an_argument_leads_to_the_url_option() {
    let site = used_site().await;
    for (args, code) in [("ls {}", 1), ("break {}", 1), ("doctor {}", 2), ("schema {}", 2)] {
        finish_typed(&site, args, &site.url).await.expect_code(code).expect_message("pass --url");
    }
}

#[tokio::test]
async fn the_spelling_of_a_template_is_shown() {
    let site = used_site().await;
    for value in ["张三", "o'brien", "Ann Lee", "100%", "a-lock-b", "😀", "${A}", "a\r", &"x".repeat(129)]
    {
        let spelled = LockPath::from_segments(["users", value]).unwrap();
        for args in ["show /users/{}", "break /users/{}"] {
            let finished = finish_typed(&site, args, value).await.expect_message(spelled.as_str());
            assert!(!finished.stderr.contains("LockPath"), "{finished:?}");
        }
        finish_typed(&site, "run /users/{} -v -- true", value).await.expect_message(spelled.as_str());
        assert_eq!(finish_typed(&site, "show {}", spelled.as_str()).await.expect_code(0).stderr, "");
    }
    finish(site.zklock("ls /ü/%c3%bc/a%2Db/")).await.expect_code(0).expect_message("/%C3%BC/%C3%BC/a%2Db/");
}

#[tokio::test]
async fn a_path_is_locked_and_quoted_as_it_was_typed() {
    let site = Site::new(Store::Sqlite).await;
    let locks = site.locks().await;
    let path = "/b/it's `auth`";
    let _first = locks.mutex("/a").timeout(None).acquire().await.unwrap();
    let _second = locks.mutex(path).timeout(None).acquire().await.unwrap();
    let busy = finish_typed(&site, "run {} -n -- true", path).await.expect_code(75);
    busy.expect_message(&format!("lock \"{path}\""));
    finish(site.zklock("ls --limit 1")).await.expect_message(r"--from '/b/it'\''s `auth`'");
}

#[tokio::test]
async fn an_oversized_identity_is_cut_when_stored_and_when_listed() {
    let site = Site::new(Store::Sqlite).await;
    let long = "x".repeat(70_000);
    let mut holder = Running::start(site.run(&format!("--identity {long}"), "echo held; cat"));
    holder.line().await;
    assert_eq!(json(&site, "show /job").await["holders"][0]["identity"].as_str().unwrap().len(), 255);

    // Earlier releases store the whole name.
    let pool = SqlitePool::connect(&site.url.replace("shop.db", "shop.db-locks")).await.unwrap();
    sqlx::query("UPDATE zklock_session SET identity = ?").bind(&long).execute(&pool).await.unwrap();
    for args in ["ls", "show /job"] {
        let table = finish(site.zklock(args)).await.expect_code(0).stdout;
        assert!(table.contains("bytes omitted") && table.len() < 1000, "{table:.1000}");
    }
    holder.finish().await.expect_code(0);
}

#[tokio::test]
async fn a_script_whose_interpreter_is_not_found_is_explained() {
    let site = Site::new(Store::Sqlite).await;
    for (line, cause) in
        [("/bin/sh\r", "CRLF"), ("/usr/bin/env sh\r", "CRLF"), ("/no/sh", "interpreter /no/sh")]
    {
        fs::write(site.file("job"), format!("#!{line}\ntrue\n")).unwrap();
        fs::set_permissions(site.file("job"), fs::Permissions::from_mode(0o755)).unwrap();
        finish(site.zklock("run /job -- ./job")).await.expect_code(127).expect_message(cause);
    }
}

#[tokio::test]
async fn a_cron_job_gets_a_warning_about_its_path_only_for_a_slip() {
    let site = used_site().await;
    let args = "run /jobs/{} -n -E 0 -- true";
    assert_eq!(finish_typed(&site, args, "备份").await.expect_code(0).stderr, "");
    finish_typed(&site, args, "$NAME").await.expect_message("not expanded").expect_message("another lock");
}

#[tokio::test]
async fn misplaced_credentials_and_quoted_command_lines_are_cut() {
    let site = used_site().await;
    for (args, typed, expected) in [
        ("ls {}", "--zookeeper-auth u:hunter2", "u:.."),
        ("ls --zookeeper-auth= {}", "u:hunter2", "u:.."),
        ("doctor {}", "u:hunter2", "u:.."),
        ("ls {}", "--zookeeper-auth", "<USER:PASSWORD>"),
        ("run /job -- {}", "/nonexistent/mysqldump -uroot -phunter2 shop", "/mysqldump .."),
        ("run /job -- {}", "/bin/true app:hunter2@db", "/bin/true .."),
    ] {
        finish_typed(&site, args, typed).await.expect_message(expected);
    }
}

#[tokio::test]
async fn a_prefix_with_a_wildcard_or_without_possible_paths_gets_a_warning() {
    let site = used_site().await;
    for args in ["ls {}", "jobs {}"] {
        let finished =
            finish_typed(&site, args, "/jobs/*").await.expect_code(0).expect_message("no wildcard");
        assert!(!finished.stderr.contains("%2A"), "{finished:?}");

        for prefix in ["//jobs", "/jobs//", "/jobs/\r", "/jobs/../a", "/jobs/😀"] {
            finish_typed(&site, args, prefix).await.expect_code(0).expect_message("no path can start");
        }
        for prefix in ["", "/", "/jobs/", "/jobs/.", "/jobs/re"] {
            assert_eq!(finish_typed(&site, args, prefix).await.expect_code(0).stderr, "");
        }
    }
}
