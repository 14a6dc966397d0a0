//! The entry point of the torture test. Run `torture --help` for its options.

use std::process::ExitCode;

fn main() -> ExitCode {
    zklock_testkit::torture::main()
}
