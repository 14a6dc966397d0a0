//! The options, messages and help that all commands share.

use serde_json::Value;

use crate::support::{Site, Store, finish, finish_try, run_until_wait_expires};

#[tokio::test]
async fn the_url_option_overrides_the_environment() {
    let site = Site::new(Store::Sqlite).await;
    let mut command = site.zklock(&format!("run /job --url {} -- true", site.url));
    command.env("ZKLOCK_URL", "nonsense");
    finish(command).await.expect_code(0);
}

#[tokio::test]
async fn g01_an_existing_sqlite_file_whose_name_ends_with_a_line_break_can_stay_in_use() {
    let mut site = Site::new(Store::Sqlite).await;
    let file = site.file("old.db\n");
    std::fs::write(&file, "").unwrap();
    site.url = format!("sqlite:{}", file.display()).replace('\n', "%0A");
    let locks = site.locks().await;
    let _guard = locks.mutex("/job").timeout(None).acquire().await.unwrap();
    finish_try(|| site.run("--no-wait", "true")).await.expect_code(75);
    locks.close().await;
}

#[tokio::test]
async fn mistakes_in_the_command_line_are_explained() {
    let site = Site::new(Store::Sqlite).await;
    let mistakes = [
        ("run /job --url= -- true", "ZKLOCK_URL"),
        ("run /job --url memory: -- true", "only inside one process"),
        ("run /job", "<COMMAND>"),
        ("run /job --wait 5 -- true", "5 has no unit"),
        ("run /job --once-per 1mo --timeout 1h -- true", "once a month, and write 1d"),
        ("run /job --wait 5y -- true", "y is not a unit"),
        ("run /job --wait= -- true", "such as 30s"),
        ("run /job --at-least 99999999999999999999999d -- true", "longest"),
        ("run /job --at-least 30s -- true", "needs -n or --wait"),
        ("run /job --timeout 0s -- true", "longer than zero"),
        ("run /job -n --wait 1s -- true", "cannot be used with"),
        ("run /job --permits 0 -- true", "1..=10000"),
        ("run /job --once-per 5m -- true", "such as --timeout 1h"),
        ("run /job --once-per 0 -t 1m -- true", "from 1s to 366d"),
        ("run /job --once-per 367d -t 1m -- true", "from 1s to 366d"),
        ("run /job --once-per 5m -t 1m --at-least 30s -- true", "remove --at-least"),
        ("run /job --once-per 5m -t 1m --read -- true", "remove --read"),
        ("run /job --once-per 5m -t 1m --permits 2 -- true", "or --permits"),
        ("run /job --once-per 5m -t 1m --attempts 0 -- true", "1..=99"),
        ("run /job --attempts 2 -- true", "such as --once-per 5m"),
        ("schema --url redis://host", "name the type of the database"),
        ("adopt --yes --url redis://host", "--database"),
        ("adopt", "--yes"),
    ];
    for (args, explanation) in mistakes {
        let finished = finish(site.zklock(args)).await.expect_code(2);
        assert!(finished.stderr.contains(explanation), "{args}: {finished:?}");
    }
}

#[tokio::test]
async fn errors_are_json_on_request_and_never_contain_control_characters() {
    let site = Site::new(Store::Sqlite).await;
    let name = "a\n\x1b[2J\u{9b}\u{202e}b";
    let locks = zklock::Locks::builder(&site.url).identity(name).await.unwrap();
    let _guard = locks.mutex("/job").timeout(None).acquire().await.unwrap();
    let is_clean = |text: &str| !text.trim_end().contains(['\n', '\x1b', '\u{9b}', '\u{202e}']);

    let text = run_until_wait_expires(&site, "").await.expect_code(75).stderr;
    assert!(is_clean(&text) && text.contains(r"\u{202e}b"), "{text:?}");
    let json = run_until_wait_expires(&site, "--json").await.expect_code(75).stderr;
    assert!(is_clean(&json), "{json:?}");
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["error"], "busy");
    locks.close().await;
}

#[tokio::test]
async fn a_password_appears_neither_in_the_help_nor_in_an_error() {
    let site = Site::new(Store::Postgres).await;
    let (_, server) = site.url.split_once('@').unwrap();
    for (args, code) in
        [("--help", 0), ("run --help", 0), ("man", 0), ("run /job -- true", 125), ("adopt -y", 1)]
    {
        let mut command = site.zklock(args);
        command.env("ZKLOCK_URL", format!("postgres://nobody:hunter2@{server}"));
        let finished = finish(command).await.expect_code(code);
        assert!(!format!("{finished:?}").contains("hunter2"), "{finished:?}");
    }
}

#[tokio::test]
async fn completions_and_man_pages_describe_the_commands() {
    let site = Site::new(Store::Sqlite).await;
    for shell in ["bash", "zsh", "fish"] {
        let script = finish(site.zklock(&format!("completions {shell}"))).await.expect_code(0).stdout;
        assert!(script.contains("at-least") && !script.contains("internal-"), "{shell}");
    }
    assert!(finish(site.zklock("man")).await.expect_code(0).stdout.contains(".TH zklock 1"));
    finish(site.zklock("man --dir man1")).await.expect_code(0);
    assert!(std::fs::read_to_string(site.file("man1/zklock-run.1")).unwrap().contains(r"at\-least"));
}
