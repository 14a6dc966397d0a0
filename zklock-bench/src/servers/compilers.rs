use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

/// The CPU time that each JIT compiler thread of the servers' JVMs has used so far.
///
/// The time is tracked per thread because a JVM on a machine with many cores starts and stops
/// compiler threads on demand. A sum would lose the time of a thread that has exited.
#[derive(Debug, Default)]
pub(crate) struct Compilers(BTreeMap<PathBuf, Duration>);

impl Compilers {
    pub(super) fn of(processes: impl Iterator<Item = u32>) -> Self {
        let threads = processes.flat_map(|process| fs::read_dir(format!("/proc/{process}/task")));
        let threads = threads.flatten().flatten().map(|thread| thread.path());
        Self(threads.filter_map(|thread| Some((thread.clone(), time_of(&thread)?))).collect())
    }

    /// Returns the CPU time that the compilers have used since `earlier`. Returns `None` if no
    /// compiler thread is visible, as with an external server.
    pub(crate) fn since(&self, earlier: &Self) -> Option<Duration> {
        let used = |(thread, time): (&PathBuf, &Duration)| {
            time.saturating_sub(earlier.0.get(thread).copied().unwrap_or_default())
        };
        (!self.0.is_empty()).then(|| self.0.iter().map(used).sum())
    }
}

/// Returns the CPU time of a thread, or `None` if the thread is not a compiler or has just exited.
fn time_of(thread: &Path) -> Option<Duration> {
    let name = fs::read_to_string(thread.join("comm")).ok()?;
    // The kernel truncates the names `C1 CompilerThread0` and `C2 CompilerThread0`, so match a
    // prefix.
    if !name.starts_with("C1 Compiler") && !name.starts_with("C2 Compiler") {
        return None;
    }
    let times = fs::read_to_string(thread.join("schedstat")).ok()?;
    times.split_whitespace().next()?.parse().ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_server_that_has_started_has_compiled_something() {
        let server = zklock_testkit::ZooKeeper::shared().await.unwrap();
        let compilers = Compilers::of(server.process_id().into_iter());
        assert!(compilers.since(&Compilers::default()).unwrap() > Duration::ZERO);
        assert_eq!(compilers.since(&compilers), Some(Duration::ZERO));
    }

    #[test]
    fn where_none_can_be_seen_nothing_is_known() {
        let compilers = Compilers::of([std::process::id()].into_iter());
        assert_eq!(compilers.since(&Compilers::default()), None);
    }

    #[test]
    fn one_that_has_ended_hides_nothing_of_the_others() {
        let some = |times: &[(&str, u64)]| {
            Compilers(times.iter().map(|&(name, time)| (name.into(), Duration::from_secs(time))).collect())
        };
        let (earlier, later) = (some(&[("a", 10), ("b", 50)]), some(&[("a", 13), ("c", 4)]));
        assert_eq!(later.since(&earlier), Some(Duration::from_secs(3 + 4)));
    }
}
