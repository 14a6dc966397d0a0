//! How `zklock run` treats its child. None of this depends on the store.

use std::fs;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use zklock_testkit::wait_until;

use crate::support::{BINARY, DEADLINE, Running, STUBBORN, Site, Store, finish, is_alive, run_past_timeout};

#[tokio::test]
async fn the_exit_code_is_that_of_the_command() {
    let site = Site::new(Store::Sqlite).await;
    finish(site.run("", "exit 42")).await.expect_code(42);
    finish(site.run("", "kill -KILL $$")).await.expect_code(137);
    let missing = finish(site.zklock("run /job -- ./missing")).await.expect_code(127);
    assert!(missing.stderr.contains("cannot run ./missing"), "{missing:?}");
    fs::write(site.file("data"), "").unwrap();
    finish(site.zklock("run /job -- ./data")).await.expect_code(126);
}

#[tokio::test]
async fn arguments_and_standard_streams_pass_through_unchanged() {
    let site = Site::new(Store::Sqlite).await;
    let printed =
        finish(site.zklock("run /job -- printf [%s] --json -n $HOME * -- --help")).await.expect_code(0);
    assert_eq!(printed.stdout, "[--json][-n][$HOME][*][--][--help]");

    fs::write(site.file("input"), "one\ntwo\n").unwrap();
    let mut command = site.run("", "cat; echo three >&2");
    command.stdin(fs::File::open(site.file("input")).unwrap());
    let copied = finish(command).await.expect_code(0);
    assert_eq!((copied.stdout.as_str(), copied.stderr.as_str()), ("one\ntwo\n", "three\n"));
}

#[tokio::test]
async fn signals_reach_the_whole_process_group() {
    let site = Site::new(Store::Sqlite).await;
    let signals = [
        ("HUP", Signal::HUP),
        ("INT", Signal::INT),
        ("QUIT", Signal::QUIT),
        ("TERM", Signal::TERM),
        ("USR1", Signal::USR1),
        ("USR2", Signal::USR2),
        ("ALRM", Signal::ALARM),
        ("WINCH", Signal::WINCH),
    ];
    for (name, signal) in signals {
        // The outer shell survives the signal, and returns the exit code of the inner shell.
        let inner = format!("ulimit -c 0; trap \"exit 9\" {name}; echo ready; while :; do sleep 0.1; done");
        let mut holder = Running::start(site.run("", &format!("trap : {name}; sh -c '{inner}'; exit $?")));
        holder.line().await;
        holder.signal(signal);
        holder.finish().await.expect_code(9);
    }
}

#[tokio::test]
async fn the_timeout_sends_sigterm_first() {
    let site = Site::new(Store::Sqlite).await;
    let script = "sleep 600 & trap 'echo cleaned; exit' TERM; wait";
    let overrun = run_past_timeout(&site, "--kill-after 1h", script).await.expect_code(124);
    assert_eq!(overrun.stdout, "cleaned\n");
}

#[tokio::test]
async fn at_least_releases_the_lock_when_its_time_has_passed() {
    let site = Site::new(Store::Sqlite).await;
    let started = std::time::Instant::now();
    finish(site.run("--wait 1m --at-least 1s", "exit 5")).await.expect_code(5);
    assert!(started.elapsed().as_secs() >= 1);
}

#[tokio::test]
async fn a_signal_that_nohup_ignores_stays_ignored() {
    let site = Site::new(Store::Sqlite).await;
    let mut command = site.command("nohup");
    command.args([BINARY, "run", "/job", "--", "sh", "-c", "kill -HUP $$ $PPID; echo survived"]);
    assert_eq!(finish(command).await.expect_code(0).stdout, "survived\n");
}

#[tokio::test]
async fn neither_zklock_nor_the_command_can_be_suspended() {
    let site = Site::new(Store::Sqlite).await;
    let mut command = site.run("", "kill -TSTP $PPID $$; echo continued");
    // The kernel discards SIGTSTP in an orphaned process group, which the test's own group may be.
    command.process_group(0);
    assert_eq!(finish(command).await.expect_code(0).stdout, "continued\n");
}

#[tokio::test]
async fn a_killed_watchdog_is_replaced() {
    let site = Site::new(Store::Sqlite).await;
    let mut command = site.run("", STUBBORN);
    command.process_group(0);
    let mut holder = Running::start(command);
    let processes = holder.line().await;
    let watchdog = || {
        let id = holder.id().as_raw_nonzero();
        let children = fs::read_dir("/proc").unwrap().filter_map(|entry| {
            let process = entry.ok()?.file_name().into_string().ok()?;
            let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
            let command = fs::read_to_string(format!("/proc/{process}/cmdline")).ok()?;
            let is_watchdog =
                status.contains(&format!("PPid:\t{id}\n")) && command.starts_with("lock-watchdog");
            is_watchdog.then(|| Pid::from_raw(process.parse().ok()?))?
        });
        children.last()
    };

    let first = watchdog().unwrap();
    kill_process(first, Signal::TERM).unwrap();
    wait_until(DEADLINE, "a new watchdog", async || watchdog().is_some_and(|new| new != first))
        .await
        .unwrap();
    kill_process_group(holder.id(), Signal::KILL).unwrap();
    wait_until(DEADLINE, "the group to be killed", async || !processes.split(' ').any(is_alive))
        .await
        .unwrap();
}

#[tokio::test]
#[ignore = "needs the right to create PID namespaces; run `cargo test -p zklock-cli --test cli pid_namespace -- --ignored`"]
async fn the_command_runs_in_a_pid_namespace() {
    let site = Site::new(Store::Sqlite).await;
    // Without --mount-proc, /proc has the process ids of the outer namespace.
    for mount in [&["--mount-proc"][..], &[]] {
        for (script, code) in [("exit 7", 7), ("sleep 600 & kill -INT $$", 130)] {
            let mut command = site.command("unshare");
            command.args(["--map-root-user", "--pid", "--fork"]).args(mount);
            command.args([BINARY, "run", "/job", "--", "sh", "-c", script]);
            finish(command).await.expect_code(code);
        }
    }
}

#[tokio::test]
async fn a_lack_of_threads_or_file_descriptors_is_reported_as_a_failure_of_zklock() {
    let site = Site::new(Store::Sqlite).await;
    // No thread can get a stack of this size.
    let no_threads = format!("export RUST_MIN_STACK={}", usize::MAX / 2);
    for limit in (4..12).map(|files| format!("ulimit -n {files}")).chain([no_threads]) {
        let mut command = site.command("sh");
        let script = format!(r#"{limit}; exec "$0" run /job --connect-timeout 1ms -- true"#);
        command.args(["-c", &script, BINARY]);
        let failed = finish(command).await.expect_code(125);
        assert!(failed.stderr.lines().all(|line| line.starts_with("zklock: ")), "{failed:?}");
    }
}
