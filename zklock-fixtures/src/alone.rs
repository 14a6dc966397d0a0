use std::{env, process::Command, thread};

const ALONE: &str = "ZKLOCK_TEST_ALONE";

/// Runs the current test in its own process, away from the threads, sockets, logs and children of
/// other tests. Call this on the test's own thread.
///
/// Returns `true` in that child process, where the caller should go on to run the test. In the
/// parent it waits for the child and returns `false`, or panics if the test has failed there.
pub fn alone() -> bool {
    if !is_alone() {
        run_alone(&[]);
    }
    is_alone()
}

/// Returns whether this is the child process that was started for a single test.
pub fn is_alone() -> bool {
    env::var_os(ALONE).is_some()
}

/// Runs the current test in a child process with additional environment variables, and panics if the
/// test fails.
pub fn run_alone(variables: &[(&str, &str)]) {
    let thread = thread::current();
    let name = thread.name().expect("the test harness names a thread after its test");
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
