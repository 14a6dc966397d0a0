//! Keeps a user who may only read a database from locking out its writers.
//!
//! The first connection to a database in WAL mode creates a `-wal` and a `-shm` file, which belong to its
//! user. A connection that cannot write the database does not delete these files when it closes. The
//! writers would then be unable to write them, and would fail until an operator removes them.
//!
//! Nothing here opens a file, because closing it would release the locks that SQLite holds on it.

use std::path::{Path, PathBuf};

use crate::{error::Error, typed::shown};

/// Fails if opening `database`, which is in WAL mode, would leave files that its writers cannot use.
pub fn check_sqlite_reader(database: &Path) -> Result<(), Error> {
    if sqlite_wal_files(database).iter().all(|file| file.exists()) || !can_lock_out_writers(database) {
        return Ok(());
    }

    let reason = format!(
        "this user may not write {}, and no other process has that file open. Opening it would leave `-wal` and \
         `-shm` files that lock out its writers. Run this as the file's owner. Or stop the services, add this \
         user to their group, give the folder and its files that group, and run `chmod g+rwxs` on the folder and \
         `chmod g+rw` on the files",
        shown(&database.to_string_lossy())
    );
    Err(Error::refused(None, reason))
}

/// Does the same as [`check_sqlite_reader`] for a listing, which also works on a file that nobody may write. The
/// owner of such a file, which is usually a copy, locks out no other user.
pub(crate) fn check_sqlite_listing(database: &Path) -> Result<(), Error> {
    #[cfg(any(target_os = "linux", target_vendor = "apple"))]
    if let Ok(file) = database.metadata()
        && file.permissions().readonly()
        && std::os::unix::fs::MetadataExt::uid(&file) == rustix::process::geteuid().as_raw()
    {
        return Ok(());
    }
    check_sqlite_reader(database)
}

/// Returns the two files that SQLite keeps beside `database` while it is open in WAL mode.
pub fn sqlite_wal_files(database: &Path) -> [PathBuf; 2] {
    ["-wal", "-shm"].map(|suffix| {
        let mut name = database.as_os_str().to_owned();
        name.push(suffix);
        PathBuf::from(name)
    })
}

#[cfg(any(target_os = "linux", target_vendor = "apple"))]
fn can_lock_out_writers(database: &Path) -> bool {
    use std::{fs::Metadata, os::unix::fs::MetadataExt};

    use rustix::{
        fs::{Access, AtFlags, CWD, accessat},
        io::Errno,
    };

    const GROUP_WRITE: u32 = 0o020;

    let access = |wanted| accessat(CWD, database, wanted, AtFlags::EACCESS);
    let may_only_read = access(Access::READ_OK).is_ok() && access(Access::WRITE_OK) == Err(Errno::ACCESS);

    // If root is the only writer, the owner of the two files does not matter.
    let has_other_writers =
        |file: Metadata| file.uid() != 0 || file.gid() != 0 && file.mode() & GROUP_WRITE != 0;
    may_only_read && database.metadata().is_ok_and(has_other_writers)
}

/// zklock cannot test the permissions on other systems. On Windows, new files inherit those of their folder.
#[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
fn can_lock_out_writers(_: &Path) -> bool {
    false
}
