//! The checks for SQLite.

use std::{
    fs,
    io::Read,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use rustix::{fs::Access, io::Errno, process::geteuid};
use zklock::{
    __private::{check_sqlite_reader, sqlite_wal_files, typed::sqlite_file},
    sqlx::{ConnectOptions, Connection, sqlite::SqliteConnectOptions},
};

use super::{
    report::{Level, Report},
    sql::{self, BREAK_IT, CREATE_THEM, Check, Query},
};

const SHARE_THE_FOLDER: &str = "Each folder that contains the database gets a lock file of its own, so a lock can have \
                                two holders. Give all processes the same folder, and not only the same file.";

pub(super) async fn check(report: &mut Report, url: &str) {
    let data = match url.parse::<SqliteConnectOptions>() {
        Ok(options) => sqlite_file(&options).unwrap_or_else(|| options.get_filename().to_owned()),
        Err(error) => return report.unreachable(error),
    };
    // A service that uses only locks never creates the data file.
    let data = fs::canonicalize(&data).or_else(|_| std::path::absolute(&data)).unwrap_or(data);
    let mut locks = data.clone().into_os_string();
    locks.push("-locks");
    let locks = PathBuf::from(locks);

    check_files(report, &data, &locks);
    check_mistyped_names(report, &data);
    if !locks.exists() {
        return report.add(
            Level::Warning,
            "tables",
            format_args!("{} does not exist", locks.display()),
            CREATE_THEM,
        );
    }

    check_write_access(report, &locks);
    if let Err(error) = check_sqlite_reader(&locks) {
        return report.skipped("connection", error);
    }

    let mut connection = match SqliteConnectOptions::new().filename(&locks).connect().await {
        Ok(connection) => connection,
        Err(error) => return report.unreachable(error),
    };

    sql::run(report, &mut connection, CHECKS).await;
    report.store_id = connection.value("SELECT ensemble FROM zklock_server").await.ok();
    sql::watch_sessions(report, &mut connection, "id").await;
    let _ = connection.close().await;
}

/// Fails if reading the application's database at `url` would lock out its writers.
pub(super) fn check_data_reader(url: &str) -> Result<(), zklock::Error> {
    /// The header has the value 2 at this offset if the database is in WAL mode.
    const WRITE_VERSION: usize = 18;

    let file = url.parse().ok().and_then(|options| sqlite_file(&options));
    let Some(Ok(file)) = file.map(fs::canonicalize) else { return Ok(()) };

    let mut header = [0; WRITE_VERSION + 1];
    let read = fs::File::open(&file).and_then(|mut opened| opened.read_exact(&mut header));
    if read.is_ok() && header[WRITE_VERSION] == 2 { check_sqlite_reader(&file) } else { Ok(()) }
}

/// Reports the files that a lock needs, and that this user or the lock file's owner may not write. Only the
/// owner's lack is an error, because this user may be a monitor.
fn check_write_access(report: &mut Report, locks: &Path) {
    const GROUP_OR_OTHERS_WRITE: u32 = 0o022;

    let Ok(owner) = fs::metadata(locks).map(|file| file.uid()) else { return };
    for file in std::iter::once(locks.to_owned()).chain(sqlite_wal_files(locks)) {
        let Ok(metadata) = fs::metadata(&file) else { continue };
        let is_denied = rustix::fs::access(&file, Access::WRITE_OK) == Err(Errno::ACCESS);
        let excludes_owner = if geteuid().as_raw() == owner {
            is_denied
        } else {
            owner != 0 && metadata.uid() != owner && metadata.mode() & GROUP_OR_OTHERS_WRITE == 0
        };

        if excludes_owner {
            report.add(
                Level::Error,
                "rights",
                format_args!("the owner of the lock file may not write {}", file.display()),
                "That user cannot take locks. Give this file the database's owner and mode with `chown --reference` \
                 and `chmod --reference`. Do not delete it, because it can contain locks and records of jobs.",
            );
        } else if is_denied {
            report.add(
                Level::Note,
                "rights",
                format_args!("this user cannot take locks, because it may not write {}", file.display()),
                "Run `zklock doctor` as the service's user to check the service's rights.",
            );
        }
    }
}

fn check_files(report: &mut Report, data: &Path, locks: &Path) {
    if let Some((mount, file_system)) = mount_of(data) {
        if mount == data {
            let message = format!("{} is mounted without its folder", data.display());
            report.add(Level::Error, "second-tables", message, SHARE_THE_FOLDER);
        }
        if ["nfs", "cifs", "smb", "9p", "fuse.sshfs"].iter().any(|network| file_system.starts_with(network)) {
            report.add(
                Level::Error,
                "file-system",
                format_args!("{} is on a network file system ({file_system})", data.display()),
                "Machines do not see each other's locks there. Use a local disk, or a database server.",
            );
        }
    }

    let Ok(of_data) = fs::metadata(data) else { return };
    if of_data.nlink() > 1 {
        let message = format!("{} has {} hard links", data.display(), of_data.nlink());
        report.add(Level::Warning, "second-tables", message, SHARE_THE_FOLDER);
    }

    let access = |file: &fs::Metadata| (file.uid(), file.gid(), file.mode() & 0o666);
    if fs::metadata(locks).is_ok_and(|of_locks| access(&of_locks) != access(&of_data)) {
        report.add(
            Level::Warning,
            "rights",
            format_args!("{} has another owner, group or mode than the database", locks.display()),
            "A user who may write the data may be unable to take locks. Copy the database's owner and mode with \
             `chown --reference` and `chmod --reference`.",
        );
    }
}

/// Reports each lock file whose database name is that of `data` followed by whitespace. Such a
/// file shows that a service has had that whitespace in its address.
fn check_mistyped_names(report: &mut Report, data: &Path) {
    let (Some(folder), Some(name)) = (data.parent(), data.file_name()) else { return };
    let name = name.to_string_lossy();
    for file in fs::read_dir(folder).into_iter().flatten().flatten() {
        let other = file.file_name().to_string_lossy().into_owned();
        if other.strip_suffix("-locks").is_some_and(|base| base != name && base.trim_end() == name) {
            report.add(
                Level::Warning,
                "second-tables",
                format_args!("{other:?} is a second lock file in {}", folder.display()),
                "A process whose address ends with a blank or a line break does not share its locks with the \
                 others. Stop all processes, correct the address, and delete this file.",
            );
        }
    }
}

/// Returns the mount point that contains `file`, and the type of its file system. Only Linux has
/// the list of mounts that this function reads.
fn mount_of(file: &Path) -> Option<(PathBuf, String)> {
    let mounts = fs::read_to_string("/proc/self/mounts").ok()?;
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        Some((PathBuf::from(fields.next()?.replace("\\040", " ")), fields.next()?.to_owned()))
    });
    mounts.filter(|(mount, _)| file.starts_with(mount)).max_by_key(|(mount, _)| mount.as_os_str().len())
}

const CHECKS: &[Check] = &[
    Check {
        level: Level::Ok,
        name: "version",
        query: "SELECT 'SQLite ' || sqlite_version() || ', lock file ' || file FROM pragma_database_list WHERE name = 'main'",
        advice: "",
    },
    Check {
        level: Level::Warning,
        name: "tables",
        query: "SELECT 'the lock file lacks ' || column1 \
                FROM (VALUES ('zklock_server'), ('zklock_session'), ('zklock_line'), ('zklock_permits')) \
                WHERE column1 NOT IN (SELECT name FROM sqlite_master)",
        advice: CREATE_THEM,
    },
    Check {
        level: Level::Warning,
        name: "orphan",
        query: "SELECT DISTINCT path || ' has a queue entry without a session' FROM zklock_line \
                WHERE session NOT IN (SELECT id FROM zklock_session) \
                AND path NOT LIKE '% {waits}' LIMIT 10",
        advice: BREAK_IT,
    },
];
