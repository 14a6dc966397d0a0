//! Generates small programs from zklock's features, runs them on real servers, and checks their results.
//!
//! The `generator` turns a seed into a round of programs in the `language`, within the `exclusions` of the
//! manual. A `lane` lets the `interpreter` run that round on one of the `setups`, and the `checks` compare the
//! recorded `history` with the database. A `campaign` plays many rounds, and gives a failure to the `shrinker`.

mod campaign;
mod checks;
mod database;
mod exclusions;
mod generator;
mod history;
mod interpreter;
mod lane;
mod language;
mod options;
mod random;
mod setups;
mod shrinker;

use std::process::ExitCode;

use self::lane::Panics;
use self::options::{Options, USAGE};

/// The programs run on the main thread, and the tasks of zklock and sqlx on the worker.
#[tokio::main(worker_threads = 1)]
async fn main() -> ExitCode {
    if std::env::args().any(|argument| argument == "--help") {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    let options = match Options::parse(std::env::args().skip(1)) {
        Ok(options) => options,
        Err(error) => {
            eprintln!("{error}.\n\n{USAGE}");
            return ExitCode::from(2);
        }
    };

    println!("The first seed is {}.", options.seed);
    let panics = Panics::collect();
    let mut failed = Vec::new();
    for setup in &options.setups {
        let result = tokio::task::LocalSet::new().run_until(campaign::run(setup, &options, &panics)).await;
        if !result.inspect_err(|error| println!("FAILED to run {}: {error:#}", setup.name)).unwrap_or(false) {
            failed.push(setup.name);
        }
    }

    if failed.is_empty() {
        println!("No program has broken a rule.");
        return ExitCode::SUCCESS;
    }
    println!("These setups have failed: {}.", failed.join(", "));
    ExitCode::FAILURE
}
