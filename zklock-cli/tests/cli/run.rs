//! What `zklock run` promises about the lock, on every store.

use std::{fs, time::Duration};

use rustix::process::Signal;
use tokio::time::sleep;
use zklock_testkit::{Direction, Proxy};

use crate::support::{
    Finished, Running, STUBBORN, Site, Store, finish, finish_try, is_alive, run_past_timeout,
    run_until_wait_expires, wait_until_reaped,
};

on_every_store!(
    commands_exclude_each_other_and_get_increasing_tokens,
    a_busy_lock_has_its_own_exit_code,
    a_signal_ends_the_wait_and_the_command_never_starts,
    readers_and_permits_share_a_lock,
    a_command_that_ignores_sigterm_is_killed_after_the_timeout,
    forked_processes_are_gone_before_the_next_holder_starts,
    the_group_is_killed_when_zklock_is_killed,
    a_paused_holder_kills_its_command_when_it_continues,
    at_least_keeps_the_lock_after_the_command_until_a_signal_arrives,
);

on_stores!(
    [postgres = Postgres, mariadb = MariaDb, redis = Redis, zookeeper = ZooKeeper]:
    a_disconnected_holder_kills_its_command_before_the_next_holder_starts
);

#[tokio::test]
async fn a_grace_period_lets_the_command_clean_up_after_a_loss() {
    let site = Site::new(Store::Postgres).await;
    let proxy = Proxy::start(&site.url).await.unwrap();
    let script = "trap 'touch cleaned; exit' TERM; sleep 600 & echo ready; wait";
    let mut command = site.run(&format!("{SHORT_SESSION} --lost-grace 1h --identity nightly"), script);
    command.env("ZKLOCK_URL", proxy.url(&site.url));
    let mut holder = Running::start(command);
    holder.line().await;
    let locks = site.locks().await;
    let queue = format!("{:?}", locks.inspect("/job").await.unwrap());
    assert!(queue.contains("nightly") && queue.contains("zklock run"), "{queue}");
    locks.close().await;

    proxy.black_hole(Direction::Both);
    holder.finish().await.expect_code(123);
    assert!(site.file("cleaned").exists());
}

/// The session timeout in tests that wait for a session to expire.
const SHORT_SESSION: &str = "--session-timeout 6s";

/// A script that reports that it holds the lock, and ends when its standard input is closed.
const HOLD: &str = "echo held; cat";

/// Starts the next holder. Its script fails if one of `processes` is still running.
fn successor(site: &Site, processes: &str) -> Running {
    let script = format!("for p in {processes}; do ! grep -sv ') Z ' /proc/$p/stat >&2 || exit 1; done");
    Running::start(site.run(SHORT_SESSION, &script))
}

/// Runs a script with `--no-wait`, and with errors in JSON.
async fn try_once(site: &Site, options: &str, script: &str) -> Finished {
    finish_try(|| site.run(&format!("--json -n {options}"), script)).await
}

async fn commands_exclude_each_other_and_get_increasing_tokens(store: Store) {
    let site = Site::new(store).await;
    let script = "mkdir inside && echo $ZKLOCK_TOKEN $ZKLOCK_PATH $ZKLOCK_ENSEMBLE >> log && sleep 0.1 && rmdir inside";
    let processes: Vec<_> = (0..4).map(|_| Running::start(site.run("", script))).collect();
    for process in processes {
        process.finish().await.expect_code(0);
    }

    let locks = site.locks().await;
    let token = locks.mutex("/job").acquire().await.unwrap().fencing_token();
    let log = fs::read_to_string(site.file("log")).unwrap();
    let suffix = format!(" /job {}", token.ensemble());
    let mut tokens: Vec<_> = log.lines().map(|line| line.strip_suffix(&suffix).unwrap().to_owned()).collect();
    tokens.push(token.to_string());
    assert_eq!(tokens.len(), 5);
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    locks.close().await;
}

async fn a_busy_lock_has_its_own_exit_code(store: Store) {
    let site = Site::new(store).await;
    let mut holder = Running::start(site.run("", HOLD));
    holder.line().await;

    let busy = try_once(&site, "", "touch ran").await.expect_code(75);
    assert!(busy.stderr.contains(r#""error":"busy""#), "{busy:?}");
    let waited = run_until_wait_expires(&site, "").await.expect_code(75);
    assert!(waited.stderr.contains("\"/job\" was not granted"), "{waited:?}");
    let silent = try_once(&site, "-E 0", "touch ran").await.expect_code(0);
    assert!(!silent.stderr.contains("busy"), "{silent:?}");
    assert!(!site.file("ran").exists());

    holder.finish().await.expect_code(0);
    try_once(&site, "", "exit 7").await.expect_code(7);
}

async fn a_signal_ends_the_wait_and_the_command_never_starts(store: Store) {
    let site = Site::new(store).await;
    let mut holder = Running::start(site.run("", HOLD));
    holder.line().await;
    let waiter = Running::start(site.run("--session-timeout 10m", "touch ran"));
    site.wait_for_queue(2).await;

    waiter.signal(Signal::TERM);
    waiter.finish().await.expect_code(143);
    site.wait_for_queue(1).await;
    holder.finish().await.expect_code(0);
    assert!(!site.file("ran").exists());
}

async fn readers_and_permits_share_a_lock(store: Store) {
    for (shared, excluded) in [("--read", ""), ("--permits 2", "--permits 2")] {
        let site = Site::new(store).await;
        let mut holders = [Running::start(site.run(shared, HOLD)), Running::start(site.run(shared, HOLD))];
        for holder in &mut holders {
            holder.line().await;
        }
        try_once(&site, excluded, "true").await.expect_code(75);
        for holder in holders {
            holder.finish().await.expect_code(0);
        }
    }
}

async fn a_command_that_ignores_sigterm_is_killed_after_the_timeout(store: Store) {
    let site = Site::new(store).await;
    let overrun = run_past_timeout(&site, "--kill-after 100ms", STUBBORN).await.expect_code(124);
    assert!(!overrun.stdout.split_whitespace().any(is_alive));
    assert!(overrun.stderr.contains("exceeded --timeout"), "{overrun:?}");
}

async fn forked_processes_are_gone_before_the_next_holder_starts(store: Store) {
    let site = Site::new(store).await;
    let mut holder = Running::start(
        site.run("--linger 100ms --kill-after 300ms", "trap '' TERM; sleep 600 & echo $!; cat; exit 3"),
    );
    let next = successor(&site, &holder.line().await);
    site.wait_for_queue(2).await;

    holder.finish().await.expect_code(3);
    next.finish().await.expect_code(0);
}

async fn the_group_is_killed_when_zklock_is_killed(store: Store) {
    let site = Site::new(store).await;
    let mut holder = Running::start(site.run(SHORT_SESSION, STUBBORN));
    let next = successor(&site, &holder.line().await);
    site.wait_for_queue(2).await;

    holder.signal(Signal::KILL);
    next.finish().await.expect_code(0);
}

async fn a_paused_holder_kills_its_command_when_it_continues(store: Store) {
    let site = Site::new(store).await;
    let mut holder = Running::start(site.run(SHORT_SESSION, STUBBORN));
    let processes = holder.line().await;

    holder.signal(Signal::STOP);
    if store == Store::Sqlite {
        // A process that is paused while it writes to the lock file blocks all other processes, so
        // a successor might never start. The holder's lease ends after 4.5 seconds regardless.
        sleep(Duration::from_secs(6)).await;
    } else {
        finish(site.run(SHORT_SESSION, "true")).await.expect_code(0);
    }
    holder.signal(Signal::CONT);
    holder.finish().await.expect_code(123);
    assert!(!processes.split(' ').any(is_alive));
}

async fn a_disconnected_holder_kills_its_command_before_the_next_holder_starts(store: Store) {
    let site = Site::new(store).await;
    let proxy = Proxy::start(&site.url).await.unwrap();
    let mut command = site.run(SHORT_SESSION, STUBBORN);
    command.env("ZKLOCK_URL", proxy.url(&site.url));
    let mut holder = Running::start(command);
    let next = successor(&site, &holder.line().await);
    site.wait_for_queue(2).await;

    proxy.black_hole(Direction::Both);
    next.finish().await.expect_code(0);
    let lost = holder.finish().await.expect_code(123);
    assert!(lost.stderr.contains("lock \"/job\" was lost"), "{lost:?}");
}

async fn at_least_keeps_the_lock_after_the_command_until_a_signal_arrives(store: Store) {
    let site = Site::new(store).await;
    let mut holder = Running::start(site.run("--wait 1m --at-least 1h", "echo $$; exit 5"));
    wait_until_reaped(&holder.line().await).await;
    try_once(&site, "", "true").await.expect_code(75);

    holder.signal(Signal::TERM);
    holder.finish().await.expect_code(5);
    try_once(&site, "", "true").await.expect_code(0);
}

#[tokio::test]
async fn commands_work_on_secured_servers() {
    use zklock_testkit::{SECURED_PASSWORD, SecuredPostgres, SecuredZooKeeper};

    let (zookeeper, postgres) =
        tokio::try_join!(SecuredZooKeeper::start(), SecuredPostgres::start()).unwrap();
    let mut site = Site::new(Store::Sqlite).await;
    for url in [zookeeper.url("/shop"), postgres.url()] {
        // The child lists the lock that its parent holds.
        site.url.clone_from(&url);
        let listed =
            finish(site.run("", &format!("'{}' -v ls", crate::support::BINARY))).await.expect_code(0);
        assert!(listed.stdout.contains("/job") && !listed.stderr.contains(SECURED_PASSWORD), "{listed:?}");

        let report = finish(site.zklock("doctor")).await.stdout;
        assert!(report.contains("ok       version") && report.contains("ok       list"), "{report}");
        assert!(!report.contains("connection:"), "{report}");

        site.url = url.replace("localhost", "127.0.0.1");
        let report = finish(site.zklock("doctor")).await.expect_code(1).stdout;
        assert!(report.contains("not valid for name") && !report.contains(SECURED_PASSWORD), "{report}");
    }
    // `adopt` connects its own pool first, and in this mode sqlx needs a default provider for rustls.
    site.url = postgres.url().replace("verify-full", "verify-ca");
    // The server's complaint about the missing fence table proves that the pool has connected.
    let adopted = finish(site.zklock("adopt --yes")).await.expect_code(1);
    assert!(adopted.stderr.contains("\"zklock_fence\" does not exist"), "{adopted:?}");
}
