//! A program in which two attributes share a `once` name is refused when it connects. Test code is exempt, so the
//! functions are in a program of their own.

use std::process::Command;

use zklock::Locks;

#[path = "program.rs"]
#[expect(dead_code, reason = "the test only links these functions")]
mod program;

#[test]
fn g14_connecting_refuses_only_the_functions_that_must_share_their_keys() {
    let output = Command::new(env!("CARGO_BIN_EXE_once_names")).output().expect("the program starts");
    let output = String::from_utf8_lossy(&output.stdout);
    let (connect, connect_lazy) = output.trim_end().split_once('\n').expect("the program prints two errors");
    assert_eq!(connect, connect_lazy);

    let mut names: Vec<_> = connect.split('"').skip(1).step_by(2).collect();
    names.sort_unstable();
    assert_eq!(names, ["argument", "installed", "method", "until_commit"], "{connect}");

    for function in ["refused::pay", "refused::rare::refund", "refused::Shop::pay", "refused::Shop::refund"] {
        assert!(connect.contains(&format!("`once_names::{function}` at ")), "{function}: {connect}");
    }
    assert!(connect.contains("program.rs:"), "{connect}");
}

#[tokio::test]
async fn test_code_may_share_names() {
    Locks::connect("memory:").await.expect("test code declares no names").close().await;
}
