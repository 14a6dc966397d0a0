use std::{fs, time::Duration};

/// The CPU time that this machine has accumulated since it booted, in ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CpuTime {
    used: u64,
    /// Steal time: CPU time that this virtual machine needed but that the host gave to other
    /// machines.
    steal: u64,
}

impl CpuTime {
    /// Reads the current values from `/proc/stat`. Returns `None` if they are not available.
    pub(crate) fn now() -> Option<Self> {
        Self::read(&fs::read_to_string("/proc/stat").ok()?)
    }

    fn read(stat: &str) -> Option<Self> {
        let line = stat.lines().find_map(|line| line.strip_prefix("cpu "))?;
        let ticks: Vec<u64> = line.split_whitespace().map_while(|value| value.parse().ok()).collect();
        // The remaining fields are guest time, which `user` and `nice` already include.
        let [user, nice, system, _idle, _waiting, interrupts, soft_interrupts, steal, ..] = ticks[..] else {
            return None;
        };
        Some(Self { used: user + nice + system + interrupts + soft_interrupts, steal })
    }

    /// Returns the steal time since `before`, as a fraction of the CPU time that this machine
    /// needed.
    pub(crate) fn steal_since(self, before: Self) -> f64 {
        let steal = self.steal.saturating_sub(before.steal) as f64;
        let used = self.used.saturating_sub(before.used) as f64;
        if steal > 0.0 { steal / (used + steal) } else { 0.0 }
    }
}

/// Returns the CPU time used by the live threads of a process and its descendants, or zero if the
/// system does not report it.
pub(crate) fn used_by(process: u32) -> Duration {
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    let used = threads.map(|thread| {
        let read = |name| fs::read_to_string(thread.path().join(name)).unwrap_or_default();
        let own = read("schedstat").split(' ').next().and_then(|nanos| nanos.parse().ok());
        let children = read("children").split(' ').filter_map(|child| child.parse().ok()).map(used_by).sum();
        Duration::from_nanos(own.unwrap_or(0)).saturating_add(children)
    });
    used.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_host_took_is_a_part_of_what_was_wanted() {
        let read = |stat| CpuTime::read(stat).unwrap();
        let before = read("cpu  100 5 50 9000 20 0 5 10 7 0\ncpu0 1 1 1 1 1 1 1 1 1 1\n");
        assert_eq!(before, CpuTime { used: 160, steal: 10 });
        let after = read("cpu  160 5 70 20000 90 5 10 40 7 0\n");
        assert!((after.steal_since(before) - 0.25).abs() < 1e-9);
        assert!(before.steal_since(before).abs() < 1e-9, "nothing was wanted");
    }

    #[test]
    fn a_system_that_does_not_say_is_not_taken_for_an_undisturbed_one() {
        assert_eq!(CpuTime::read("cpu  100 5 50 9000\n"), None);
        assert_eq!(CpuTime::read(""), None);
    }
}
