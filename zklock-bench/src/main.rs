//! Benchmarks zklock against raw ZooKeeper requests, Curator, kazoo and other locks. Run it with
//! `--help` for the options.
//!
//! `args` turns the command line into a plan. For each server setup in the plan, `bench` starts the
//! `servers`, runs `warm_up`, and then runs each `workload`. A workload measures each `contestant`
//! once per round and adds the samples to the `results`, from which `report` writes tables and
//! plots.
//!
//! Most contestants run in separate processes. `launch` builds their command lines, `running` and
//! `team` control them, and `protocol` defines the messages. For the Rust contestants, this
//! executable starts itself again as a `peer`. The Java and Python peers are in the `peers` folder.

// All counts in this program are small enough to convert to `f64` exactly.
#![allow(clippy::cast_precision_loss)]

mod args;
mod bench;
mod clock;
mod contestant;
mod launch;
mod peer;
mod processors;
mod protocol;
mod report;
mod results;
mod running;
mod servers;
mod stats;
mod team;
mod together;
mod warm_up;
mod workload;

use std::process::ExitCode;

use clap::Parser as _;

fn main() -> ExitCode {
    let words: Vec<_> = std::env::args().skip(1).collect();
    let done = match &words[..] {
        [word, contestant, address] if word == peer::WORD => peer::main(contestant, address),
        _ => bench::main(&args::Args::parse().into_plan()),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("zklock-bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}
