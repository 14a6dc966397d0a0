//! Everything in this crate that differs between operating systems.
//!
//! Temporary folders work on Linux, macOS and Windows, which is enough for plain `cargo test`.
//! Signals need Unix. The servers and the torture test need Linux, because they find processes in
//! `/proc`. They compile on the other systems, and return an error there.
//!
//! `unix` and `windows` define the same items, and `unix` documents them.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::io;

#[cfg(unix)]
pub(crate) use self::unix::*;
#[cfg(windows)]
pub(crate) use self::windows::*;

/// A signal that a test can send to a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Signal {
    /// SIGSTOP suspends the process, which simulates heavy swapping or the migration of a virtual
    /// machine.
    Stop,
    /// SIGCONT resumes a suspended process.
    Continue,
    /// SIGKILL ends the process without letting it clean up.
    Kill,
    /// SIGINT is the signal of Ctrl-C.
    Interrupt,
    /// SIGTERM asks the process to shut down.
    Terminate,
    /// SIGQUIT makes PostgreSQL exit without a checkpoint.
    Quit,
}

fn needs_linux() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "the test servers and the torture test need Linux")
}

/// Makes the kernel kill this process when its parent dies, even while this process is suspended.
#[cfg(feature = "torture")]
pub(crate) fn die_with_parent() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    return Ok(rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?);
    #[cfg(not(target_os = "linux"))]
    Err(needs_linux())
}

/// Reads `CLOCK_BOOTTIME`, which all processes share and which keeps running during a suspend.
#[cfg(feature = "torture")]
pub(crate) fn time_since_boot() -> io::Result<std::time::Duration> {
    #[cfg(target_os = "linux")]
    return rustix::time::clock_gettime(rustix::time::ClockId::Boottime).try_into().map_err(io::Error::other);
    #[cfg(not(target_os = "linux"))]
    Err(needs_linux())
}
