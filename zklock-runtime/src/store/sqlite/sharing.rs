//! Detects setups in which processes share a data file but not its lock file.
//!
//! The lock file is found by name, next to the data file. A process that reaches the data through a
//! hard link, or through a mount of the file alone, therefore creates a lock file of its own.
//!
//! Nothing here opens the data file. Closing any descriptor of a file releases all POSIX locks that
//! the process, and therefore SQLite, holds on it.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::address::SUFFIX;
use crate::{error::Error, observe::log};

/// Checks that all processes that use this database also use the lock file `locks`. A process that
/// opens the database through a hard link, for example, would get its own lock file. The two
/// processes would then not exclude each other.
///
/// Fails if such a process is running. If the setup merely allows one, this only logs a warning,
/// because the setup is harmless while a single process or container uses the database.
pub(super) fn check(locks: &Path) -> Result<(), Error> {
    const FIX: &str = "all processes must open the database under the same name in a shared folder; in \
                       a container, mount the folder instead of the file";
    let Some(data) = data_file(locks) else { return Ok(()) };
    let Some(hazard) = hazard(&data) else { return Ok(()) };
    if let Some(other) = other_lock_file(&data, locks) {
        return Err(Error::config(format!(
            "the database {} {hazard}, and a running process keeps its locks in {} instead of {}; {FIX}",
            data.display(),
            other.display(),
            locks.display()
        )));
    }
    log!(warn: "the database {} {hazard}, so another process may use it with separate locks; {FIX}",
        data.display());
    Ok(())
}

/// Returns the data file that belongs to a lock file, or `None` if `locks` is not named like one.
fn data_file(locks: &Path) -> Option<PathBuf> {
    Some(locks.with_file_name(locks.file_name()?.to_str()?.strip_suffix(SUFFIX)?))
}

/// Describes how the data file could be reached from another folder. `data` is a canonical path.
fn hazard(data: &Path) -> Option<&'static str> {
    #[cfg(unix)]
    if std::os::unix::fs::MetadataExt::nlink(&fs::metadata(data).ok()?) > 1 {
        return Some("has several hard links");
    }
    // Only Linux has this file.
    let mounts = fs::read("/proc/self/mountinfo").ok()?;
    is_mount_point(&String::from_utf8_lossy(&mounts), data.to_str()?)
        .then_some("is mounted without its folder")
}

/// Returns whether `path` is a mount point according to `mounts`, the text of
/// `/proc/self/mountinfo`. The mount point is the fifth field of each line, with whitespace and
/// backslashes written as octal escapes.
fn is_mount_point(mounts: &str, path: &str) -> bool {
    let path =
        path.replace('\\', r"\134").replace(' ', r"\040").replace('\t', r"\011").replace('\n', r"\012");
    mounts.lines().any(|mount| mount.split(' ').nth(4) == Some(&path))
}

/// Returns another lock file for the same data that a process has open. This finds only processes
/// that are visible in Linux's `/proc`, so it usually misses those in other containers.
fn other_lock_file(data: &Path, locks: &Path) -> Option<PathBuf> {
    use super::address::identity;

    let data = identity(data)?;
    let processes = fs::read_dir("/proc").ok()?.flatten().map(|process| process.path());
    for process in processes {
        for descriptor in fs::read_dir(process.join("fd")).into_iter().flatten().flatten() {
            let Ok(theirs) = fs::read_link(descriptor.path()) else { continue };
            let Some(their_data) = data_file(&theirs) else { continue };

            // Resolve the name in the other process's own file system.
            let their_data = process.join("root").join(their_data.strip_prefix("/").unwrap_or(&their_data));
            if identity(&their_data) == Some(data)
                && identity(&descriptor.path()).is_some_and(|file| Some(file) != identity(locks))
            {
                return Some(theirs);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::is_mount_point;

    #[test]
    fn a_mounted_file_is_found_and_a_mounted_folder_is_not() {
        let mounts = "31 1 8:1 /srv/a.db /my\\040data/a.db rw - ext4 /dev/sda1 rw\n\
                      32 1 8:1 /srv /data rw - ext4 /dev/sda1 rw\n";
        assert!(is_mount_point(mounts, "/my data/a.db"));
        assert!(!is_mount_point(mounts, "/data/a.db") && !is_mount_point(mounts, "/srv/a.db"));
    }
}
