//! Runs the command on SQLite, which needs no server.

use std::process::{Command, Output};

fn programs(arguments: &str) -> Output {
    Command::new(env!("CARGO_BIN_EXE_programs"))
        .args(arguments.split(' '))
        .output()
        .expect("the command starts")
}

#[test]
fn a_short_run_passes_and_counts_its_programs() {
    let output = programs("--setup sqlite --seed 1 --repeat 3 --lanes 2");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}");
    assert!(text.contains("The first seed is 1.") && text.contains(" programs, "), "{text}");
}

#[test]
fn a_wrong_argument_is_refused_before_anything_runs() {
    for (arguments, advice) in [
        ("--setup oracle", "choose from postgres, "),
        ("--lanes 0", "--lanes needs a number above zero"),
        ("--seed", "--seed needs a value"),
        ("--minutes 3", "--minutes is not an option"),
    ] {
        let output = programs(arguments);
        let text = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{text}");
        assert!(text.contains(advice), "{text}");
    }
}
