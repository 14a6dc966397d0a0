use std::fmt::Write as _;

use super::{
    LOADS,
    databases::Comparison,
    measure::{Goal, Sample, TURNS, Way},
};
use crate::{
    bench::Bench,
    report::{hardware, markdown, number},
    stats::median,
};

pub(super) fn page(bench: &Bench<'_>, comparisons: &[Comparison]) -> String {
    let machine = hardware().into_iter().map(|(name, value)| vec![name.to_owned(), value]);
    let machine: Vec<_> = std::iter::once(vec![String::new(); 2]).chain(machine).collect();
    format!(
        "# What a transactional call costs\n\n\
         A payment reads a row and writes it back: under a lock written by hand, and under `#[zk_lock(.., transactional)]` with \
         its defaults (fair, fenced, limited).\n\
         `cargo run --release -p zklock-bench -- payment --out docs/payments.md` writes this page. \
         [Where the difference comes from](database.md#what-a-call-sends).\n\n\
         {}## Method\n\n\
         - The ways take {} turns of {:.2} s under each load, on one pool of 20 connections with sqlx's defaults. Ratios are formed \
         within a turn; all figures are medians.\n\
         - Servers run on the same machine, with fsync {}. SQLite is in WAL mode.\n\
         - Each key has been locked before. Each call with `once` has a new key and returns `()`.\n\
         - \"Fence row and savepoint by hand\" adds the two round trips that G2 and G12 need, in their plainest form, and no limits.\n\
         - With locks in memory only fence, limits and savepoint are paid for: no store can be much faster than that row.\n\
         - Processor time is that of the client and all servers together.\n\
         - The run fails unless the accounts add up to the number of payments.\n\n{}",
        tables(comparisons),
        bench.round_count() * TURNS as usize,
        (bench.time() / TURNS).as_secs_f64(),
        if bench.setup.fsync { "on" } else { "off" },
        markdown(&machine)
    )
}

pub(super) fn tables(comparisons: &[Comparison]) -> String {
    let mut text = String::new();
    for Comparison { database, ways } in comparisons {
        let head = ["", "load", "calls/s", "processor, µs/call", "of the first", "target"];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        for load in 0..LOADS.len() {
            rows.extend((0..ways.len()).map(|index| row(ways, index, load)));
        }
        // Writing to a String does not fail.
        let _ = writeln!(text, "## {database}\n\n{}", markdown(&rows));
    }
    text
}

fn row(ways: &[Way], index: usize, load: usize) -> Vec<String> {
    let way = &ways[index];
    let own = |of: fn(&Sample) -> f64| number(middle(way.samples[load].iter().map(of)));
    let ratio = |one: &Way, other: &Way| {
        let turns = one.samples[load].iter().zip(&other.samples[load]);
        middle(turns.map(|(one, other)| one.per_second / other.per_second))
    };
    let verdict = |is_met| if is_met { "met" } else { "**not met**" };
    let part = ratio(way, &ways[0]);
    let target = match way.goal {
        Goal::None => String::new(),
        Goal::Throughput(least) => format!("at least {}: {}", least[load], verdict(part >= least[load])),
        Goal::Cost(most) => {
            let cost = ratio(&ways[index - 1], way);
            format!("takes {} times as long, at most {most}: {}", number(cost), verdict(cost <= most))
        }
    };
    let (rate, processor) = (own(|sample| sample.per_second), own(|sample| sample.processor));
    vec![way.name.to_owned(), LOADS[load].2.to_owned(), rate, processor, number(part), target]
}

fn middle(values: impl Iterator<Item = f64>) -> f64 {
    median(&values.collect::<Vec<_>>()).unwrap_or(f64::NAN)
}
