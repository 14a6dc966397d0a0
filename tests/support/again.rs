use std::{env, process::Command};

/// Set this environment variable to run individual `timeouts` or `faults` tests with the locks
/// stored in the database.
const IN_DATABASE: &str = "ZKLOCK_LOCKS_IN_DATABASE";

/// Returns whether tests should store their locks in the database of their transactions.
pub(crate) fn are_locks_in_database() -> bool {
    env::var_os(IN_DATABASE).is_some()
}

/// Runs tests of this binary again in a child process, with the locks stored in the database. A
/// test runs if its name contains one of `tests` and none of `except`.
///
/// # Panics
///
/// Panics if a test fails, or if no test matches.
pub(crate) fn again_with_locks_in_database(tests: &[&str], except: &[&str]) {
    run_again(tests, except);
}

/// Like [`again_with_locks_in_database`], but runs all tests other than `except`, on `threads`
/// threads.
pub(crate) fn all_again_with_locks_in_database(threads: usize, except: &[&str]) {
    run_again(&["--test-threads", &threads.to_string()], except);
}

fn run_again(arguments: &[&str], except: &[&str]) {
    let mut again = Command::new(env::current_exe().expect("a test is a program"));
    again.args(arguments).args(except.iter().flat_map(|name| ["--skip", name])).env(IN_DATABASE, "1");
    let run = again.output().expect("the program that is running can be run");
    let (output, errors) = (String::from_utf8_lossy(&run.stdout), String::from_utf8_lossy(&run.stderr));
    assert!(
        run.status.success() && !output.contains(" 0 passed"),
        "with {IN_DATABASE}=1:\n{output}\n{errors}"
    );
    println!("{output}");
}
