use std::{fmt::Write as _, fs, path::Path, time::Duration};

use anyhow::Context as _;

use super::{
    machine, plots,
    tables::{markdown, table},
    targets::targets,
};
use crate::{
    args::Plan,
    launch::target_folder,
    results::{Case, Results, Topic},
    servers::Setup,
    warm_up::{MAX_SECONDS, MAX_SECONDS_IF_BRIEF},
};

/// Writes the page with the headline results to `out`, and its plots to a folder of the same name.
/// The complete tables go to `benchmark-tables.md` in Cargo's target folder.
///
/// `steal` is the fraction of CPU time that the host gave to other machines, if it is known.
pub(crate) fn write(
    out: &Path,
    results: &Results,
    plan: &Plan,
    took: Duration,
    steal: Option<f64>,
) -> anyhow::Result<()> {
    let page = [
        introduction(plan, took),
        summary(results),
        format!("## Results\n\n{}", tables(results, is_headline)),
        write_plots(&out.with_extension(""), results)?,
        format!(include_str!("method.md"), main_warm_up = MAX_SECONDS, other_warm_up = MAX_SECONDS_IF_BRIEF),
        describe_machine(steal),
    ];
    fs::write(out, page.concat()).with_context(|| format!("writing {}", out.display()))?;
    write_to_target("benchmark-tables.md", &format!("# Complete results\n\n{}", tables(results, |_| true)))
}

/// Writes `text` to the file `name` in Cargo's target folder, and prints the file's path.
pub(crate) fn write_to_target(name: &str, text: &str) -> anyhow::Result<()> {
    let file = target_folder()?.join(name);
    fs::write(&file, text).with_context(|| format!("writing {}", file.display()))?;
    eprintln!("the complete tables are in {}", file.display());
    Ok(())
}

fn introduction(plan: &Plan, took: Duration) -> String {
    let skipped = match &plan.skip[..] {
        [] => String::new(),
        skipped => format!(" These peers were skipped: {}.", skipped.join(", ")),
    };
    format!(
        include_str!("introduction.md"),
        rounds = plan.rounds,
        seconds = plan.time.as_secs_f64(),
        minutes = took.as_secs().div_ceil(60),
        skipped = skipped,
    )
}

/// Formats the table of targets, for the page or for the terminal.
pub(crate) fn summary(results: &Results) -> String {
    let mut rows = vec![["", "target", "measured", ""].map(str::to_owned).to_vec()];
    for target in targets(results) {
        rows.push(vec![
            target.what.to_owned(),
            target.limits(),
            target.measured(),
            target.verdict().to_owned(),
        ]);
    }
    format!(
        "## Targets\n\nThese are zklock's performance goals ({}). Throughputs and latencies are multiples \
         of the other contestant's result in the same round, with the same number of tasks.\n\n{}\n",
        Setup::MAIN,
        markdown(&rows)
    )
}

/// Formats a heading and a table for each case that `include` accepts.
fn tables(results: &Results, include: fn(Case) -> bool) -> String {
    let mut text = String::new();
    for case in results.cases().filter(|case| include(*case)) {
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "### {case}\n\n{}", table(results, case));
    }
    text
}

/// Returns `true` if the table of `case` belongs on the page, and not only in the complete tables.
fn is_headline(case: Case) -> bool {
    match case.topic {
        // One workload is also shown for the ensemble, which is the usual setup in production.
        Topic::OnePath => case.setup.fsync,
        Topic::Serial
        | Topic::Paths
        | Topic::Processes
        | Topic::Handover
        | Topic::Macro
        | Topic::Transaction => case.setup == Setup::MAIN,
        _ => false,
    }
}

/// Writes the plots to `folder`, and returns the section of the page that shows them.
fn write_plots(folder: &Path, results: &Results) -> anyhow::Result<String> {
    fs::create_dir_all(folder).with_context(|| format!("creating {}", folder.display()))?;
    let name = folder.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let plots = plots::plots(results);
    let mut section = String::from(if plots.is_empty() { "" } else { "## Plots\n\n" });
    for plot in plots {
        let file = folder.join(plot.file);
        fs::write(&file, plot.chart.to_svg()).with_context(|| format!("writing {}", file.display()))?;
        // Writing to a `String` cannot fail.
        let _ = writeln!(section, "![{}]({name}/{})\n", plot.chart.title, plot.file);
    }
    Ok(section)
}

fn describe_machine(steal: Option<f64>) -> String {
    let rows: Vec<_> = [("", String::new())]
        .into_iter()
        .chain(machine::describe())
        .chain([("steal time", machine::steal(steal))])
        .map(|(name, value)| vec![name.to_owned(), value])
        .collect();
    format!("## The machine\n\n{}", markdown(&rows))
}
