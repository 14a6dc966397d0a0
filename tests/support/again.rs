use std::{env, process::Command};

/// Set it to run single cases of `timeouts` or `faults` with the locks in the database.
const IN_DATABASE: &str = "ZKLOCK_LOCKS_IN_DATABASE";

/// Whether the cases are to keep their locks in the database of their transactions.
pub(crate) fn are_locks_in_database() -> bool {
    env::var_os(IN_DATABASE).is_some()
}

/// Runs the tests of this program whose names contain one of `tests`, and none of `except`, with the locks in the database.
///
/// # Panics
///
/// If one of them fails, or there are none.
pub(crate) fn again_with_locks_in_database(tests: &[&str], except: &[&str]) {
    run_again(tests, except);
}

/// The same for all tests but those of `except`, so many at a time.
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
