use std::{fs, time::Duration};

/// What became of the processors' time since the machine started, in ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Processors {
    used: u64,
    /// Wanted here, and given to others by the host.
    taken: u64,
}

impl Processors {
    /// None where the system does not say.
    pub(crate) fn now() -> Option<Self> {
        Self::read(&fs::read_to_string("/proc/stat").ok()?)
    }

    fn read(stat: &str) -> Option<Self> {
        let line = stat.lines().find_map(|line| line.strip_prefix("cpu "))?;
        let ticks: Vec<u64> = line.split_whitespace().map_while(|value| value.parse().ok()).collect();
        // What guests use, which comes after these, is a part of `user` and `nice`.
        let [user, nice, system, _idle, _waiting, interrupts, soft_interrupts, taken, ..] = ticks[..] else {
            return None;
        };
        Some(Self { used: user + nice + system + interrupts + soft_interrupts, taken })
    }

    /// The part of the time wanted since `before` that the host gave to others.
    pub(crate) fn taken_since(self, before: Self) -> f64 {
        let taken = self.taken.saturating_sub(before.taken) as f64;
        let used = self.used.saturating_sub(before.used) as f64;
        if taken > 0.0 { taken / (used + taken) } else { 0.0 }
    }
}

/// The processor time that the living threads of a process and of its descendants have used. Zero where the system does not say.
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
        let read = |stat| Processors::read(stat).unwrap();
        let before = read("cpu  100 5 50 9000 20 0 5 10 7 0\ncpu0 1 1 1 1 1 1 1 1 1 1\n");
        assert_eq!(before, Processors { used: 160, taken: 10 });
        let after = read("cpu  160 5 70 20000 90 5 10 40 7 0\n");
        assert!((after.taken_since(before) - 0.25).abs() < 1e-9);
        assert!(before.taken_since(before).abs() < 1e-9, "nothing was wanted");
    }

    #[test]
    fn a_system_that_does_not_say_is_not_taken_for_an_undisturbed_one() {
        assert_eq!(Processors::read("cpu  100 5 50 9000\n"), None);
        assert_eq!(Processors::read(""), None);
    }
}
