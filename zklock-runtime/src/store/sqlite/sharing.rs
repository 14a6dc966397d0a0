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
/// A mount of the data file alone always fails, because the processes of other containers are invisible, and the
/// lock file with its job records would end with this container. A hard link fails only if such a process is
/// running, because backup tools create harmless ones.
pub(super) fn check(locks: &Path) -> Result<(), Error> {
    const FIX: &str = "all processes must open the database under the same name in a shared folder";

    let Some(data) = data_file(locks) else { return Ok(()) };
    if is_mounted_alone(&data) {
        return Err(Error::config(format!(
            "the database {} is mounted without its folder, so each container would have its own locks and job \
             records; mount the folder instead of the file",
            data.display()
        )));
    }
    if !has_hard_links(&data) {
        return Ok(());
    }

    if let Some(other) = other_lock_file(&data, locks) {
        return Err(Error::config(format!(
            "the database {} has several hard links, and a running process keeps its locks in {} instead of {}; \
             {FIX}",
            data.display(),
            other.display(),
            locks.display()
        )));
    }
    log!(warn: "the database {} has several hard links, so another process may use it with separate locks; {FIX}",
        data.display());
    Ok(())
}

/// Returns the data file that belongs to a lock file, or `None` if `locks` is not named like one.
fn data_file(locks: &Path) -> Option<PathBuf> {
    Some(locks.with_file_name(locks.file_name()?.to_str()?.strip_suffix(SUFFIX)?))
}

#[cfg(unix)]
fn has_hard_links(data: &Path) -> bool {
    fs::metadata(data).is_ok_and(|file| std::os::unix::fs::MetadataExt::nlink(&file) > 1)
}

#[cfg(not(unix))]
fn has_hard_links(_: &Path) -> bool {
    false
}

/// Returns whether the file with the canonical path `data` is a mount point. Only Linux shows that.
fn is_mounted_alone(data: &Path) -> bool {
    let Ok(mounts) = fs::read("/proc/self/mountinfo") else { return false };
    data.to_str().is_some_and(|data| is_mount_point(&String::from_utf8_lossy(&mounts), data))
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
