//! Formats the results as Markdown.

use super::{
    Load,
    databases::Comparison,
    measure::{Neighbours, Series, neighbour_rounds},
    targets::{Target, targets},
};
use crate::{
    bench::Bench,
    report::{hardware, markdown, number, verdict},
    stats::{middle, percentile},
};

/// Formats the whole page.
pub(super) fn page(bench: &Bench<'_>, comparisons: &[Comparison]) -> String {
    let machine = hardware().into_iter().map(|(name, value)| vec![name.to_owned(), value]);
    let (rounds, time) = bench.plan.payment_rounds;
    let (neighbour_rounds, neighbour_time) = neighbour_rounds(bench);
    let method = format!(
        include_str!("method.md"),
        rounds = rounds,
        seconds = time.as_secs_f64(),
        neighbour_rounds = neighbour_rounds,
        neighbour_seconds = neighbour_time.as_secs_f64(),
        fsync = if bench.setup.fsync { "on" } else { "off" },
    );
    let mut page = include_str!("introduction.md").to_owned();
    page.extend(comparisons.iter().map(section));
    page.extend([method, table(&["", ""], machine)]);
    page
}

/// Formats the throughputs, the targets and the crowded key of one database.
pub(super) fn section(comparison: &Comparison) -> String {
    let Comparison { store, series, neighbours, .. } = comparison;
    let throughputs = by_load("calls/s", series, |one, by_hand| {
        format!("{} ({})", number(middle(one.rates.iter().copied())), number(ratio(one, by_hand)))
    });
    let targets = targets(*store).into_iter().filter_map(|target| target_row(series, &target));
    let targets = table(&["throughput of", "relative to", "target", "measured", ""], targets);
    let mut parts = vec![heading(comparison), throughputs, targets];
    if !neighbours.is_empty() {
        parts.push(include_str!("neighbours.md").to_owned());
        parts.push(table(
            &["other keys", "calls/s", "p50, ms", "p99, ms"],
            neighbours.iter().map(neighbour_row),
        ));
    }
    parts.join("\n") + "\n"
}

/// Formats the CPU time per call on each database.
pub(super) fn processor_times(comparisons: &[Comparison]) -> String {
    let sections = comparisons.iter().flat_map(|comparison| {
        let cell = |one: &Series, _: &Series| number(middle(one.processor.iter().copied()));
        [heading(comparison), by_load("CPU of client and servers, µs/call", &comparison.series, cell)]
    });
    sections.collect::<Vec<_>>().join("\n")
}

fn heading(comparison: &Comparison) -> String {
    format!("## {} {}\n", comparison.store.name(), comparison.version)
}

/// Formats a table with one row per load and one column per variant. `cell` receives the series of
/// the cell and the first series of its row, which is the hand-written baseline.
fn by_load(title: &str, series: &[Series], cell: impl Fn(&Series, &Series) -> String) -> String {
    let loads = || series.chunk_by(|one, next| one.load == next.load);
    let mut head = vec![title];
    head.extend(loads().take(1).flatten().map(|one| one.variant));
    let rows = loads().map(|variants| {
        let mut row = vec![variants[0].load.name().to_owned()];
        row.extend(variants.iter().map(|one| cell(one, &variants[0])));
        row.resize(head.len(), String::new());
        row
    });
    table(&head, rows)
}

/// Returns the row of a target, or `None` if its variant did not run.
fn target_row(series: &[Series], target: &Target) -> Option<Vec<String>> {
    let find = |wanted: (Load, &str)| series.iter().find(|one| (one.load, one.variant) == wanted);
    let (measured, baseline) = (find(target.measured)?, find(target.baseline)?);
    let ratio = ratio(measured, baseline);
    Some(vec![
        format!("{}: {}", measured.variant, measured.load.name()),
        if baseline.load == measured.load { baseline.variant } else { baseline.load.name() }.to_owned(),
        format!("at least {}", number(target.least)),
        number(ratio),
        verdict(ratio >= target.least).to_owned(),
    ])
}

fn neighbour_row(neighbours: &Neighbours) -> Vec<String> {
    let millis = |percent| number(percentile(&mut neighbours.micros.clone(), percent) as f64 / 1e3);
    let rate = neighbours.micros.len() as f64 / neighbours.time.as_secs_f64();
    vec![neighbours.variant.to_owned(), number(rate), millis(50), millis(99)]
}

/// Returns the median, over the rounds, of the throughput of `one` divided by that of `other`.
fn ratio(one: &Series, other: &Series) -> f64 {
    middle(one.rates.iter().zip(&other.rates).map(|(one, other)| one / other))
}

fn table(head: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let head = head.iter().map(|&cell| cell.to_owned()).collect();
    markdown(&std::iter::once(head).chain(rows).collect::<Vec<_>>())
}
