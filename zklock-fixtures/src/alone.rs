use std::{env, process::Command};

const ALONE: &str = "ZKLOCK_TEST_ALONE";

/// Runs the test `name` in its own process, away from the threads, sockets and children of other
/// tests.
///
/// Returns `true` in that child process, where the caller should go on to run the test. In the
/// parent it waits for the child and returns `false`.
///
/// # Panics
///
/// Panics if the test fails in the child process.
pub(crate) fn alone(name: &str) -> bool {
    if !is_alone(name) {
        run_alone(name, &[]);
    }
    is_alone(name)
}

/// Returns whether this is the child process that was started for the test `name`.
pub(crate) fn is_alone(name: &str) -> bool {
    env::var(ALONE).is_ok_and(|alone| alone == name)
}

/// Runs the test `name` in a child process with additional environment variables, and panics if the
/// test fails.
pub(crate) fn run_alone(name: &str, variables: &[(&str, &str)]) {
    let program = env::current_exe().expect("a test is a program");
    let run = Command::new(program)
        .args(["--exact", name, "--nocapture"])
        .env(ALONE, name)
        .envs(variables.iter().copied())
        .output();
    let run = run.expect("the program that is running can be run");
    let output = String::from_utf8_lossy(&run.stdout);
    assert!(
        run.status.success() && output.contains("1 passed"),
        "{name} alone: {}\n{output}\n{}",
        run.status,
        String::from_utf8_lossy(&run.stderr)
    );
}
