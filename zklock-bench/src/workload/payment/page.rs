use std::fmt::Write as _;

use super::{
    LOADS,
    databases::Comparison,
    measure::{Goal, Sample, TURNS, Variant},
};
use crate::{
    bench::Bench,
    report::{hardware, markdown, number},
    stats::median,
};

/// Formats the page with the headline results.
pub(super) fn page(bench: &Bench<'_>, comparisons: &[Comparison]) -> String {
    let machine = hardware().into_iter().map(|(name, value)| vec![name.to_owned(), value]);
    let machine: Vec<_> = std::iter::once(vec![String::new(); 2]).chain(machine).collect();
    let method = format!(
        include_str!("method.md"),
        turns = bench.round_count() * TURNS as usize,
        seconds = (bench.time() / TURNS).as_secs_f64(),
        fsync = if bench.setup.fsync { "on" } else { "off" },
    );
    let mut page = include_str!("introduction.md").to_owned();
    page.extend(comparisons.iter().map(headline));
    page.extend([method, markdown(&machine)]);
    page
}

/// Formats the throughputs and the targets of one database, with one column per load.
fn headline(Comparison { database, variants }: &Comparison) -> String {
    let head = |title| line(title, |load| LOADS[load].2.to_owned());
    let (mut throughputs, mut targets) = (vec![head("calls/s")], vec![head("target")]);
    for (index, variant) in variants.iter().enumerate() {
        throughputs.push(line(variant.name, |load| {
            let rate = median_of(variant, load, |sample| sample.per_second);
            format!("{} ({})", number(rate), number(ratio(variant, &variants[0], load)))
        }));
        if !matches!(variant.goal, Goal::None) {
            targets.push(line(variant.name, |load| target(variants, index, load)));
        }
    }
    format!("## {database}\n\n{}\n{}\n", markdown(&throughputs), markdown(&targets))
}

/// Returns a table row with `title` followed by one cell per load.
fn line(title: &str, cell: impl Fn(usize) -> String) -> Vec<String> {
    std::iter::once(title.to_owned()).chain((0..LOADS.len()).map(cell)).collect()
}

/// Formats the complete tables, with one row per variant and load.
pub(super) fn tables(comparisons: &[Comparison]) -> String {
    let mut text = String::new();
    for Comparison { database, variants } in comparisons {
        let head = ["", "load", "calls/s", "CPU, µs/call", "× first row", "target"];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        for load in 0..LOADS.len() {
            rows.extend((0..variants.len()).map(|index| row(variants, index, load)));
        }
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "## {database}\n\n{}", markdown(&rows));
    }
    text
}

fn row(variants: &[Variant], index: usize, load: usize) -> Vec<String> {
    let variant = &variants[index];
    vec![
        variant.name.to_owned(),
        LOADS[load].2.to_owned(),
        number(median_of(variant, load, |sample| sample.per_second)),
        number(median_of(variant, load, |sample| sample.processor)),
        number(ratio(variant, &variants[0], load)),
        target(variants, index, load),
    ]
}

/// Describes the goal of the variant at `index` and whether it is met. Is empty if there is no goal.
fn target(variants: &[Variant], index: usize, load: usize) -> String {
    let variant = &variants[index];
    let verdict = |is_met| if is_met { "met" } else { "**not met**" };
    match variant.goal {
        Goal::None => String::new(),
        Goal::Throughput(least) => {
            let is_met = ratio(variant, &variants[0], load) >= least[load];
            format!("at least {} × first row: {}", least[load], verdict(is_met))
        }
        Goal::Cost(most) => {
            let cost = ratio(&variants[index - 1], variant, load);
            format!("takes {} × as long, limit {most}: {}", number(cost), verdict(cost <= most))
        }
    }
}

/// Returns the median of the per-turn ratios of the throughput of `one` to that of `other`.
fn ratio(one: &Variant, other: &Variant, load: usize) -> f64 {
    let turns = one.samples[load].iter().zip(&other.samples[load]);
    middle(turns.map(|(one, other)| one.per_second / other.per_second))
}

fn median_of(variant: &Variant, load: usize, value: fn(&Sample) -> f64) -> f64 {
    middle(variant.samples[load].iter().map(value))
}

fn middle(values: impl Iterator<Item = f64>) -> f64 {
    median(&values.collect::<Vec<_>>()).unwrap_or(f64::NAN)
}
