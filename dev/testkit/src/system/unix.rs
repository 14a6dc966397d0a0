//! The implementation for Linux and macOS.

use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use rustix::io::Errno;
use rustix::process::{self, Pid, Resource, Rlimit};

use super::{Signal, needs_linux};

/// The type through which one kind of socket converts into another.
pub(crate) type OwnedSocket = std::os::fd::OwnedFd;

/// Whether a socket needs `SO_REUSEADDR` to bind a port that still has closed connections.
pub(crate) const NEEDS_REUSEADDR: bool = true;

/// Creates the folder `name` in the system's temporary folder, and returns its path.
pub(crate) fn create_temporary_folder(name: &str) -> io::Result<PathBuf> {
    // The watchdog compares this path with paths from `/proc`, in which symlinks are resolved.
    let path = env::temp_dir().canonicalize()?.join(name);
    fs::DirBuilder::new().mode(0o700).create(&path)?;
    // If the tests run as root, PostgreSQL runs under another account. That account must be able to
    // traverse this folder, but need not list it.
    set_mode(&path, 0o711)?;
    Ok(path)
}

/// Returns a command that waits for the end of its standard input, and then removes `folder`.
pub(crate) fn watchdog(folder: &Path) -> io::Result<Command> {
    // Run the script from a file, so that `ps` shows its name instead of its whole text.
    let script = folder.join("watchdog.sh");
    fs::write(&script, include_str!("watchdog.sh"))?;
    let mut command = Command::new("/bin/sh");
    // A separate process group keeps Ctrl-C from reaching the watchdog, which has to clean up after
    // the interrupted tests.
    command.arg(script).arg(folder).current_dir("/").process_group(0);
    Ok(command)
}

/// Raises the soft limit on open files. On macOS it is 256, which a dozen tests on SQLite exceed.
pub(crate) fn raise_open_file_limit() {
    // This is `OPEN_MAX` of macOS, which may refuse more even if there is no hard limit.
    const WANTED: u64 = 10_240;

    let Rlimit { current, maximum } = process::getrlimit(Resource::Nofile);
    let allowed = maximum.unwrap_or(WANTED).min(WANTED);
    let current = current.map(|current| current.max(allowed));
    // The old limit may be enough, and otherwise a test reports "Too many open files".
    let _ = process::setrlimit(Resource::Nofile, Rlimit { current, maximum });
}

/// Returns the command for a server, which runs with the user and group ids in `account`, if any.
pub(crate) fn server_command(program: &Path, account: Option<(u32, u32)>) -> io::Result<Command> {
    if !cfg!(target_os = "linux") {
        return Err(needs_linux());
    }
    let mut command = Command::new(program);
    // A separate process group keeps Ctrl-C from reaching the server, so that only this crate and
    // its watchdog stop it.
    command.process_group(0);
    if let Some((uid, gid)) = account {
        command.uid(uid).gid(gid);
    }
    Ok(command)
}

/// Sends a signal. It is not an error if the process no longer exists.
pub(crate) fn send_signal(id: u32, signal: Signal) -> io::Result<()> {
    let signal = match signal {
        Signal::Stop => process::Signal::STOP,
        Signal::Continue => process::Signal::CONT,
        Signal::Kill => process::Signal::KILL,
        Signal::Interrupt => process::Signal::INT,
        Signal::Terminate => process::Signal::TERM,
        Signal::Quit => process::Signal::QUIT,
    };
    let Some(id) = i32::try_from(id).ok().and_then(Pid::from_raw) else { return Ok(()) };
    match process::kill_process(id, signal) {
        Ok(()) | Err(Errno::SRCH) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

pub(crate) fn is_root() -> bool {
    process::geteuid().is_root()
}

pub(crate) fn is_executable(file: &Path) -> bool {
    file.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

pub(crate) fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

pub(crate) fn set_owner(path: &Path, uid: u32, gid: u32) -> io::Result<()> {
    chown(path, Some(uid), Some(gid))
}
