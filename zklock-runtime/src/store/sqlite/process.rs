//! Detects processes on this machine that have exited, so that their locks can be freed
//! immediately.

/// Returns a name by which other processes on this machine can check whether this process is alive.
/// It is empty if there is no reliable name.
pub(super) fn own() -> String {
    pid_scope().map_or_else(String::new, |pid_scope| format!("{pid_scope} {}", std::process::id()))
}

/// Returns true only if the process with this name has certainly exited.
#[cfg(target_os = "linux")]
pub(super) fn has_ended(process: &str) -> bool {
    use rustix::{
        io::Errno,
        process::{Pid, test_kill_process},
    };
    let Some((scope, id)) = process.rsplit_once(' ') else { return false };
    let id = id.parse().ok().filter(|id| *id > 0).and_then(Pid::from_raw);
    pid_scope() == Some(scope) && id.is_some_and(|id| test_kill_process(id) == Err(Errno::SRCH))
}

#[cfg(not(target_os = "linux"))]
pub(super) fn has_ended(_: &str) -> bool {
    false
}

/// Identifies the scope in which process ids are unique: the boot id and the PID namespace. A
/// container has its own namespace, and a virtual machine that shares the folder has its own boot
/// id. Only Linux has these files, so the result is `None` on other systems.
fn pid_scope() -> Option<&'static str> {
    use std::{fs, sync::LazyLock};
    // Both values belong to the process and never change, so they are read only once.
    static PID_SCOPE: LazyLock<Option<String>> = LazyLock::new(|| {
        let system = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let namespace = fs::read_link("/proc/self/ns/pid").ok()?;
        Some(format!("{} {}", system.trim(), namespace.display()))
    });
    PID_SCOPE.as_deref()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn g01_a_process_counts_as_exited_only_if_that_is_certain() {
        let own = own();
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let (pid_scope, _) = own.rsplit_once(' ').unwrap();
        let name = format!("{pid_scope} {}", child.id());
        assert!(!has_ended(&own) && !has_ended(&name));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(has_ended(&name));
        let elsewhere = name.replace("pid:[", "pid:[1");
        for unknown in [
            &*elsewhere,
            "",
            "1",
            &format!("{pid_scope} 0"),
            &format!("{pid_scope} -1"),
            &format!("{pid_scope} x"),
        ] {
            assert!(!has_ended(unknown), "{unknown}");
        }
    }
}
