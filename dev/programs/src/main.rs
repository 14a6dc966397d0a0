//! Generates small programs from zklock's features, runs them on real servers, and checks their results.
//!
//! The `generator` turns a seed into a round of programs in the `language`, within the `exclusions`.
//! A `lane` lets the `interpreter` run that round on one of the `setups`, and the `checks` compare the
//! recorded `history` with the database. A `campaign` plays many rounds, and gives a failure to the `shrinker`.
//! The `rules` predict which inner locks zklock refuses, and a `victim` is a process that is killed under its lock.
//!
//! A *round* has two to four programs, which run at the same time on two instances of a service. The seed and
//! the setup determine those programs, but not the order of their events. A slow machine excuses no failure,
//! because the checks compare the order of events and accept every time limit's error.
//!
//! Only `exclusions` and `checks::known_faults` may accept a failure, and each says why in its own words.
//!
//! # Adding a step
//!
//! 1. Add a variant to `Step`, or a field to `Call`, in `language`. Let `shrinker` remove a new field.
//! 2. Say in `exclusions` where the step is allowed.
//! 3. Run the step in `interpreter`, and record it in the history. A new option of the attribute also needs a
//!    word in `interpreter::attribute`, and a row in the table of `interpreter::functions`.
//! 4. Let `generator` choose the step, and add it to the test there. If it needs luck, count it as a `Situation`.
//! 5. If no rule covers the wrong result, add one to `checks`, with a test in which it fails.
//! 6. Run the generator without your fix, and see it find the fault.
//!
//! A change to the generator changes the round of every seed, so a seed is no regression test.
//!
//! # What is not generated
//!
//! - `ttl`, `at_least`, downgrades, jobs, leaders and blocking calls
//! - `SeaOrmTx`, diesel and tokio-postgres
//! - `test_transaction`, `same`, `keep`, `try_acquire`, `try_until_commit`, and a `Guard` on several paths inside a transaction
//! - an error that `commit_if` commits and `once` stores
//! - `isolation`, `#[zklock::transactional]` and the default `wait` with most other options, because each
//!   combination needs a function of its own
//! - a holder in another `Locks` if the locks are in memory
//! - a payment in a `requires_new` call into an account whose path its caller has asked for
//! - full pools, connection poolers, several nodes of a cluster, and faults of Redis or ZooKeeper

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
mod rules;
mod setups;
mod shrinker;
mod victim;

use std::process::ExitCode;

use self::lane::Panics;
use self::options::{Options, USAGE};

/// The programs run on the main thread, and the tasks of zklock and sqlx on the worker.
#[tokio::main(worker_threads = 1)]
async fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    if arguments.first().is_some_and(|first| first == victim::COMMAND) {
        let Err(error) = victim::run(&arguments[1..]).await else { return ExitCode::SUCCESS };
        // The program that has started this process reads the message.
        println!("{error:#}");
        return ExitCode::FAILURE;
    }

    if arguments.iter().any(|argument| argument == "--help") {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    let options = match Options::parse(arguments.into_iter()) {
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
