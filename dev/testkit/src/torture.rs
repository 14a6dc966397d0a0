//! A torture test: several processes take zklock's locks while random faults are injected, and
//! their logs are then checked for broken promises.
//!
//! `cargo run --release -p zklock-testkit --bin torture -- --minutes 2 --seed 1`
//!
//! The `supervisor` starts the lock `store`, a PostgreSQL database with one counter per lock path,
//! and several `holder` processes. Each holder runs random operations (`calls`) that read or
//! increment a counter under its lock, and writes every `event` to a `log`. Meanwhile, the supervisor
//! injects `faults`. At the end, `history` compares the logs with the database.
//!
//! Each fault declares which promise it suspends ([`Excuse`], usually none) and which processes it
//! may cause errors in ([`Reach`]). An error that no concurrent fault can explain is a violation.
//!
//! `--unwell` selects a different run, for a database that is slow or interrupts statements (`unwell`).
//!
//! The seed determines the operations and the faults, but not their timing, so a run cannot be
//! repeated exactly.

mod args;
mod calls;
mod event;
mod faults;
mod history;
mod holder;
mod log;
mod paths;
mod processes;
mod random;
mod record;
mod report;
mod store;
mod supervisor;
mod unwell;

use std::process::ExitCode;

use self::args::Args;
pub use self::event::{Event, LockKind, Outcome, What};
pub use self::history::{Affected, Excuse, FaultWindow, History, Increment, Reach, Violation, check};

/// Runs the `torture` program. The exit code is 1 if it found a violation, and 2 if it could not
/// run.
pub fn main() -> ExitCode {
    let done = Args::parse(std::env::args().skip(1), crate::random::random())
        .map_err(|wrong| format!("{wrong}\n\n{}", args::USAGE));
    let done = done.and_then(|args| run(args).map_err(|error| error.to_string()));
    done.unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::from(2)
    })
}

fn run(args: Args) -> Result<ExitCode, crate::Error> {
    crate::system::time_since_boot().map_err(crate::Error::io("reading the clock"))?;
    let start = |mut runtime: tokio::runtime::Builder| {
        runtime.enable_all().build().map_err(crate::Error::io("starting a runtime"))
    };
    match args {
        Args::Help => {
            println!("{}", args::USAGE);
            Ok(ExitCode::SUCCESS)
        }
        // The supervisor uses a single thread, because a holder is killed when the thread that
        // started it exits.
        Args::Supervisor(supervision) => {
            start(tokio::runtime::Builder::new_current_thread())?.block_on(supervisor::run(supervision))
        }
        Args::Unwell(args) => {
            start(tokio::runtime::Builder::new_multi_thread())?.block_on(Box::pin(unwell::run(args)))
        }
        Args::Holder(holding) => {
            start(tokio::runtime::Builder::new_multi_thread())?.block_on(holder::run(holding))?;
            Ok(ExitCode::SUCCESS)
        }
    }
}
