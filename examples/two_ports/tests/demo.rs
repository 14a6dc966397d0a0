//! Tests the demo as a new user runs it, without any database or lock server installed.
#![allow(missing_docs)]

mod process;

use std::{
    pin::pin,
    time::{Duration, Instant},
};

use process::{Demo, demo, free_port, get, post, run_to_exit, send, until};
use tokio::{net::TcpListener, time::timeout};
use zklock::sqlx::{self, Connection, SqliteConnection};
use zklock_testkit::{Folder, Signal};

#[tokio::test]
async fn the_scripted_demo_passes() {
    let temporary = Folder::create("drive").unwrap();
    let mut command = demo(["--port", "0,0", "--drive"]);
    command.env("TMPDIR", temporary.path()).env("TMP", temporary.path());
    let (code, stdout, stderr) = run_to_exit(command).await;
    assert_eq!((code, &*stderr), (Some(0), ""), "{stdout}");
    assert_eq!(temporary.path().read_dir().unwrap().count(), 0, "the temporary folder was not removed");
    assert!(stdout.ends_with("All checks passed.\n"), "{stdout}");
    assert_eq!(stdout.matches("timed out after").count(), 2, "{stdout}");
    let releases = stdout.matches("releases the lock").count() + stdout.matches("released the lock").count();
    assert_eq!(stdout.matches("holds the lock").count(), releases, "{stdout}");
}

#[tokio::test]
async fn one_request_to_both_ports_is_paid_once() {
    let both = Demo::alone(2, ["--port", "0,0"]).await;
    let pay = |port| post(port, "/orders/42/pay-once");
    let paid = (200, r#"{"id":42,"paid":100}"#.to_owned());
    assert_eq!(tokio::join!(pay(both.ports[0]), pay(both.ports[1])), (paid.clone(), paid.clone()));
    assert_eq!(get(both.ports[0], "/orders/42").await, paid);
}

/// Order 7 waits for SQLite's one writer, and gives up its grant meanwhile.
#[tokio::test]
async fn the_log_shows_a_release_for_each_grant() {
    let both = Demo::alone(2, ["--port", "0,0"]).await;
    let [left, right] = both.ports[..] else { panic!("two ports, not {:?}", both.ports) };
    // The second call must start after the first has become the writer, which no event reports. On a
    // busy machine, the writer can also time out first. Both calls are therefore repeated.
    let requeued = tokio::spawn(until(right, "requeued"));
    while !requeued.is_finished() {
        let writer = tokio::spawn(send("POST", left, "/orders/42/pay?ms=60000"));
        while !writer.is_finished() {
            assert_eq!(post(right, "/orders/7/pay-unfair").await.0, 200);
        }
    }
    let events = requeued.await.unwrap();
    let steps = events.split(r#""step":""#).skip(1).filter_map(|rest| Some(rest.split_once('"')?.0));
    let steps: Vec<_> = steps.collect();
    assert!(steps.windows(2).all(|pair| pair != ["holds", "holds"]), "{steps:?}");
}

#[tokio::test]
async fn a_port_in_use_is_reported_in_one_line() {
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let taken = taken.local_addr().unwrap().port();
    let (code, stdout, stderr) = run_to_exit(demo(["--port", &format!("0,{taken}"), "--drive"])).await;
    assert_eq!((code, &*stdout), (Some(2), ""));
    assert!(stderr.starts_with(&format!("two_ports: port {taken} is taken")), "{stderr}");
    assert_eq!(stderr.lines().count(), 1, "{stderr}");
}

#[tokio::test]
async fn an_unusable_address_is_reported_in_one_line() {
    let nobody = free_port();
    for (option, url, says) in [
        (
            "--database",
            format!("postgres://me:secret@127.0.0.1:{nobody}/shop"),
            "no database at postgres://me@127",
        ),
        ("--database", format!("mysql://me:secret@127.0.0.1:{nobody}/shop"), "no database at mysql://me@127"),
        ("--database", "sqlite:/no/such/folder/orders.db".into(), "no database at sqlite:/no/such/folder"),
        ("--database", "orders.db".into(), "\"orders.db\" is not the address of a database"),
        ("--url", format!("zk://127.0.0.1:{nobody}"), "no answer from 127.0.0.1"),
        ("--url", "nowhere".into(), "\"nowhere\" is not a supported lock store URL"),
    ] {
        let (code, stdout, stderr) = run_to_exit(demo(["--port", "0", option, &url])).await;
        assert_eq!((code, &*stdout), (Some(2), ""), "{url}: {stderr}");
        assert!(stderr.starts_with(&format!("two_ports: {says}")), "{url}: {stderr}");
        assert_eq!(stderr.lines().count(), 1, "{url}: {stderr}");
        assert!(!stderr.contains("secret"), "{stderr}");
    }
}

#[tokio::test]
async fn the_demo_starts_once_a_new_database_is_unlocked() {
    let (_folder, url, writer) = locked_new_database().await;
    let mut starting = pin!(Demo::start(1, ["--port", "0", "--database", &url]));
    assert!(timeout(Duration::from_secs(1), &mut starting).await.is_err(), "the demo did not wait");
    writer.close().await.unwrap();
    let started = starting.await;
    assert_eq!(post(started.ports[0], "/orders/42/pay").await.0, 200);
}

#[tokio::test]
async fn the_demo_gives_up_on_a_locked_database_after_five_seconds() {
    let (_folder, url, _writer) = locked_new_database().await;
    let start = Instant::now();
    let (code, _, stderr) = run_to_exit(demo(["--port", "0", "--database", &url])).await;
    assert!(start.elapsed() >= Duration::from_secs(5), "{:?}: {stderr}", start.elapsed());
    assert_eq!(code, Some(2));
    assert!(stderr.ends_with("database is locked\n"), "{stderr}");
}

/// Returns a new database and a connection that holds its write lock, as another demo process does
/// for a moment while it creates the file.
async fn locked_new_database() -> (Folder, String, SqliteConnection) {
    let folder = Folder::create("locked").expect("a folder");
    let url = format!("sqlite:{}?mode=rwc", folder.path().join("orders.db").display());
    let mut writer = SqliteConnection::connect(&url).await.expect("a connection");
    sqlx::query("BEGIN IMMEDIATE").execute(&mut writer).await.expect("the write lock");
    (folder, url, writer)
}

#[tokio::test]
#[cfg_attr(windows, ignore = "Windows has no signals")]
async fn the_page_loads_nothing_from_other_hosts() {
    let mut both = Demo::alone(2, ["--port", "0,0"]).await;
    let (status, page) = get(both.ports[0], "/").await;
    assert_eq!(status, 200);
    assert!(!page.replace("http://www.w3.org/2000/svg", "").contains("http:"), "{page}");
    assert!(!page.contains("https:"), "{page}");
    let (_, source) = get(both.ports[1], "/orders.rs").await;
    assert!(
        source.contains("#[zk_lock(path = \"/orders/{id}\", fair = true, timeout = \"5s\", transactional)]")
    );
    assert_eq!(both.end(Signal::Terminate).await, Some(0));
}

#[tokio::test]
#[cfg_attr(windows, ignore = "Windows has no signals")]
async fn readiness_and_metrics_are_served() {
    let mut both = Demo::alone(2, ["--port", "0,0"]).await;
    let port = both.ports[0];
    assert_eq!(get(port, "/ready").await, (200, "ready".into()));
    assert_eq!(post(port, "/orders/42/pay").await.0, 200);
    let (status, metrics) = get(port, "/metrics").await;
    assert_eq!(status, 200);
    assert!(metrics.contains(r#"template="/orders/{id}",outcome="committed"} 1"#), "{metrics}");
    assert!(metrics.contains("zklock_wait_seconds_bucket") && !metrics.contains("/orders/42"), "{metrics}");
    assert_eq!(both.end(Signal::Terminate).await, Some(0));
}

#[tokio::test]
#[cfg_attr(windows, ignore = "Windows has no signals")]
async fn an_order_can_be_paid_and_read_on_either_port() {
    let mut both = Demo::alone(2, ["--port", "0,0"]).await;
    let [left, right] = both.ports[..] else { panic!("two ports, not {:?}", both.ports) };
    assert_eq!(post(right, "/orders/42/pay").await, (200, r#"{"id":42,"paid":100}"#.into()));
    assert_eq!(post(left, "/orders/7/pay-bare-unfair").await, (200, r#"{"id":7,"paid":100}"#.into()));
    assert_eq!(get(left, "/orders").await, (200, r#"[{"id":7,"paid":100},{"id":42,"paid":100}]"#.into()));
    let (status, answer) = post(right, "/orders/1/pay").await;
    assert_eq!(status, 404);
    assert!(answer.starts_with(r#"{"error":"no_such_order","message":"#), "{answer}");
    assert_eq!(both.end(Signal::Interrupt).await, Some(0));
}

/// On shutdown, both the holder and the waiter finish their requests before the process exits.
#[tokio::test]
#[cfg_attr(windows, ignore = "Windows has no signals")]
async fn a_shutdown_signal_lets_running_requests_finish() {
    for signal in [Signal::Interrupt, Signal::Terminate] {
        let mut both = Demo::alone(2, ["--port", "0,0"]).await;
        let [left, right] = both.ports[..] else { panic!("two ports, not {:?}", both.ports) };
        let holder = tokio::spawn(post(left, "/orders/42/pay?ms=2500"));
        until(left, "holds").await;
        let waiter = tokio::spawn(post(right, "/orders/42/pay"));
        until(right, "waits").await;
        assert_eq!(both.end(signal).await, Some(0));
        for (call, paid) in [(holder, 100), (waiter, 200)] {
            assert_eq!(call.await.unwrap(), (200, format!(r#"{{"id":42,"paid":{paid}}}"#)));
        }
    }
}

#[tokio::test]
#[cfg_attr(windows, ignore = "Windows has no signals")]
async fn a_body_that_blocks_its_thread_does_not_keep_the_process() {
    let mut one = Demo::alone(1, ["--port", "0"]).await;
    let port = one.ports[0];
    let blocked = tokio::spawn(send("POST", port, "/orders/42/blocks?ms=600000"));
    until(port, "holds").await;
    assert_eq!(one.end(Signal::Terminate).await, Some(0));
    blocked.abort();
}
