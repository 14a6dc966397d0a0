//! Measures the processor time of the benchmark and of the servers that it has started.

use std::{fs, time::Duration};

use anyhow::Context as _;

/// The unit of the times in `/proc`, which is the same on all common architectures.
const TICK: Duration = Duration::from_millis(10);

/// Returns the processor time that this process and all its descendants have used so far.
pub(crate) fn used_time() -> anyhow::Result<Duration> {
    let folders = fs::read_dir("/proc").context("measuring the processor time needs Linux")?;
    // Most other folders have no `stat`, and a process can end while the list is read.
    let processes: Vec<_> = folders
        .filter_map(|folder| Process::parse(&fs::read_to_string(folder.ok()?.path().join("stat")).ok()?))
        .collect();

    let mut ticks = 0;
    let mut pending = vec![std::process::id()];
    while let Some(id) = pending.pop() {
        ticks += processes.iter().find(|process| process.id == id).map_or(0, |process| process.ticks);
        pending.extend(processes.iter().filter(|process| process.parent == id).map(|process| process.id));
    }
    Ok(TICK * ticks)
}

#[derive(Debug, PartialEq, Eq)]
struct Process {
    id: u32,
    parent: u32,
    /// The time in user mode and in the kernel, including that of the children which have ended.
    ticks: u32,
}

impl Process {
    /// Parses the text of `/proc/ID/stat`, which `proc_pid_stat(5)` describes.
    fn parse(stat: &str) -> Option<Self> {
        // The program's name is in parentheses, and can contain any character.
        let (id, _) = stat.split_once(' ')?;
        let (_, after_name) = stat.rsplit_once(") ")?;
        let fields: Vec<_> = after_name.split(' ').collect();

        let times = fields.get(11..15)?.iter().map(|field| field.parse::<u32>().ok());
        Some(Self { id: id.parse().ok()?, parent: fields[1].parse().ok()?, ticks: times.sum::<Option<_>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_spaces_and_parentheses_does_not_shift_the_fields() {
        let stat = "42 (a) b) S 7 42 42 0 -1 4194560 100 0 0 0 1 20 300 4000 20 0 1 0";
        assert_eq!(Process::parse(stat), Some(Process { id: 42, parent: 7, ticks: 4321 }));
    }
}
