//! Which processes of this machine have ended: their locks need not outlast them.

/// Names this process to others of the machine; empty where it cannot be named for certain.
pub(super) fn own() -> String {
    world().map_or_else(String::new, |world| format!("{world} {}", std::process::id()))
}

/// Whether a process that gave itself this name has ended. If that is not certain, it has not.
#[cfg(target_os = "linux")]
pub(super) fn has_ended(process: &str) -> bool {
    use rustix::{
        io::Errno,
        process::{Pid, test_kill_process},
    };
    let Some((there, id)) = process.rsplit_once(' ') else { return false };
    let id = id.parse().ok().filter(|id| *id > 0).and_then(Pid::from_raw);
    world() == Some(there) && id.is_some_and(|id| test_kill_process(id) == Err(Errno::SRCH))
}

#[cfg(not(target_os = "linux"))]
pub(super) fn has_ended(_: &str) -> bool {
    false
}

/// Where the number of a process means the same one: the running system, and the namespace in it. A container has a namespace of its own,
/// and a virtual machine that shares the folder a system of its own.
#[cfg(target_os = "linux")]
fn world() -> Option<&'static str> {
    use std::{fs, sync::LazyLock};
    static WORLD: LazyLock<Option<String>> = LazyLock::new(|| {
        let system = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let namespace = fs::read_link("/proc/self/ns/pid").ok()?;
        Some(format!("{} {}", system.trim(), namespace.display()))
    });
    WORLD.as_deref()
}

#[cfg(not(target_os = "linux"))]
fn world() -> Option<&'static str> {
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn g01_only_what_has_ended_for_certain_counts_as_that() {
        let own = own();
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let (world, _) = own.rsplit_once(' ').unwrap();
        let name = format!("{world} {}", child.id());
        assert!(!has_ended(&own) && !has_ended(&name));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(has_ended(&name));
        let elsewhere = name.replace("pid:[", "pid:[1");
        for unknown in
            [&*elsewhere, "", "1", &format!("{world} 0"), &format!("{world} -1"), &format!("{world} x")]
        {
            assert!(!has_ended(unknown), "{unknown}");
        }
    }
}
