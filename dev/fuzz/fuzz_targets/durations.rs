//! Fuzzes the parsers of durations in the attribute and on the command line.

#![no_main]

#[path = "../../../zklock-macros/src/parse/duration.rs"]
mod attribute;
#[path = "../../../zklock-cli/src/duration.rs"]
mod command_line;

use std::time::Duration;

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let (Ok(one), Ok(other)) = (attribute::parse(text), command_line::parse(text)) {
        // The command line computes with floating-point numbers, which round.
        assert!(one.abs_diff(other) < Duration::from_millis(1), "{one:?} and {other:?} differ");
    }
});
