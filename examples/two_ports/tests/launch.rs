//! Tests how `scripts/demo` starts and ends its processes. CI runs its scenarios through the script.
#![allow(missing_docs)]

mod process;

use std::{
    fs,
    path::{Path, PathBuf},
};

use process::{Demo, SOON, demo, post, run_to_exit};
use tokio::net::TcpListener;
use zklock_testkit::{Folder, Signal, wait_until};

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "the test servers need Linux")]
async fn nothing_is_left_when_the_launcher_ends() {
    for (signal, code) in [(Signal::Interrupt, Some(0)), (Signal::Kill, None)] {
        let folder = Folder::create("launch").unwrap();
        let mut command = demo(["--launch", "--port", "0,0"]);
        command
            .env("TMPDIR", folder.path())
            .env_remove("ZKLOCK_TEST_ZOOKEEPER")
            .env_remove("ZKLOCK_TEST_MARIADB");
        let mut launcher = Demo::run(2, command).await;
        for (port, paid) in launcher.ports.iter().zip([100, 200]) {
            assert_eq!(post(*port, "/orders/42/pay").await, (200, format!(r#"{{"id":42,"paid":{paid}}}"#)));
        }
        assert_eq!(processes_in(folder.path()).len(), 4, "two servers and two demos");

        assert_eq!(launcher.end(signal).await, code);
        let is_clean = async || {
            processes_in(folder.path()).is_empty() && fs::read_dir(folder.path()).unwrap().next().is_none()
        };
        wait_until(SOON, "all processes and files to be gone", is_clean).await.unwrap();
    }
}

/// Returns the working directories of all processes that work below `folder`.
fn processes_in(folder: &Path) -> Vec<PathBuf> {
    let processes = fs::read_dir("/proc").expect("a list of processes").flatten();
    let directories = processes.filter_map(|process| fs::read_link(process.path().join("cwd")).ok());
    directories.filter(|directory| directory.starts_with(folder)).collect()
}

#[tokio::test]
async fn a_port_in_use_is_reported_before_a_server_starts() {
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let taken = taken.local_addr().unwrap().port();
    let (code, stdout, stderr) = run_to_exit(demo(["--launch", "--port", &format!("0,{taken}")])).await;
    assert_eq!((code, &*stdout), (Some(2), ""));
    assert!(stderr.starts_with(&format!("two_ports: port {taken} is taken")), "{stderr}");
    assert_eq!(stderr.lines().count(), 1, "{stderr}");
}
