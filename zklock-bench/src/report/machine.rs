use std::{
    fs::{self, File},
    io::Write as _,
    process::Command,
    time::Instant,
};

use zklock_testkit::Folder;

use crate::{launch::kazoo_python, stats::percentile};

/// Returns the hardware and the software versions as pairs of name and value.
pub(crate) fn describe() -> Vec<(&'static str, String)> {
    [hardware(), programs()].concat()
}

/// Returns the CPU, memory, operating system and fsync latency as pairs of name and value.
pub(crate) fn hardware() -> Vec<(&'static str, String)> {
    let read = |file: &str| fs::read_to_string(file).unwrap_or_default();
    let cpu = read("/proc/cpuinfo");
    let cpu = cpu.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let memory = read("/proc/meminfo");
    let memory = memory.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB"));
    let gigabytes =
        memory.and_then(|kilobytes| kilobytes.trim().parse::<f64>().ok()).map(|kilobytes| kilobytes / 1e6);
    let system = read("/etc/os-release");
    let system = system.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    vec![
        ("CPU", format!("{}, {cores} cores", cpu.map_or("unknown", |(_, name)| name.trim()))),
        ("memory", gigabytes.map_or_else(|| "unknown".into(), |value| format!("{value:.0} GB"))),
        (
            "system",
            format!(
                "{}, Linux {}",
                system.unwrap_or("unknown").trim_matches('"'),
                // Omit the suffix that identifies the kernel build.
                read("/proc/sys/kernel/osrelease").trim().split('-').next().unwrap_or_default()
            ),
        ),
        ("fsync of 4 KiB", fsync().unwrap_or_else(|error| error.to_string())),
    ]
}

fn programs() -> Vec<(&'static str, String)> {
    let java = first_output_line(Command::new("java").arg("-version"));
    vec![
        ("Java", java.unwrap_or_default()),
        ("ZooKeeper", jar_version("zookeeper")),
        ("Curator", jar_version("curator-recipes")),
        ("kazoo", kazoo().unwrap_or_else(|| "not installed".into())),
        (
            "Redis",
            first_output_line(Command::new("redis-server").arg("--version"))
                .unwrap_or_else(|| "not installed".into()),
        ),
        (
            "etcd",
            first_output_line(Command::new("etcd").arg("--version"))
                .unwrap_or_else(|| "not installed".into()),
        ),
    ]
}

/// Formats the fraction of CPU time that the host gave to other virtual machines during the run.
pub(crate) fn steal(part: Option<f64>) -> String {
    part.map_or_else(|| "unknown".into(), |part| format!("{:.1} % of the CPU time needed", part * 100.0))
}

/// Measures the fsync latency on the file system that the servers store their data on.
fn fsync() -> anyhow::Result<String> {
    const TIMES: usize = 200;
    let folder = Folder::create("fsync")?;
    let mut file = File::create(folder.path().join("fsync"))?;
    let mut micros = Vec::new();
    for _ in 0..TIMES {
        let begun = Instant::now();
        file.write_all(&[0; 4096])?;
        file.sync_data()?;
        micros.push(u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX));
    }
    Ok(format!("{} µs (p50), {} µs (p99)", percentile(&mut micros, 50), percentile(&mut micros, 99)))
}

fn kazoo() -> Option<String> {
    first_output_line(
        Command::new(kazoo_python().ok()?).args(["-c", "import kazoo; print(kazoo.__version__)"]),
    )
}

/// Runs `command` and returns the first line of its output.
fn first_output_line(command: &mut Command) -> Option<String> {
    let output = command.output().ok()?;
    let text = [output.stdout, output.stderr].concat();
    String::from_utf8_lossy(&text).lines().next().map(str::to_owned)
}

/// Returns the version of an installed jar. Debian installs each jar both with and without the
/// version in its file name.
fn jar_version(name: &str) -> String {
    let folder = fs::read_dir("/usr/share/java").into_iter().flatten().flatten();
    let versions = folder.filter_map(|file| {
        let file = file.file_name().to_str()?.to_owned();
        let version = file.strip_prefix(name)?.strip_prefix('-')?.strip_suffix(".jar")?;
        version.starts_with(|first: char| first.is_ascii_digit()).then(|| version.to_owned())
    });
    versions.max().unwrap_or_else(|| "unknown".into())
}
