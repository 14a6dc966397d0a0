use rustix::io::Errno;
use rustix::process::{Pid, kill_process};

use crate::error::Error;

/// A signal that a test can send to a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// SIGSTOP suspends the process, which simulates heavy swapping or the migration of a virtual
    /// machine.
    Stop,
    /// SIGCONT resumes a suspended process.
    Continue,
    /// SIGKILL ends the process without letting it clean up.
    Kill,
}

/// Sends a signal to a process, such as a lock holder that the test has started.
///
/// It is not an error if the process no longer exists.
///
/// # Errors
///
/// Returns [`Error::Io`] if this process is not permitted to signal the target.
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::process::Command;
/// use zklock_testkit::{Signal, send_signal};
///
/// let mut holder = Command::new("sleep").arg("60").spawn()?;
/// send_signal(holder.id(), Signal::Stop)?;
/// send_signal(holder.id(), Signal::Kill)?;
/// holder.wait()?;
/// # Ok(())
/// # }
/// ```
pub fn send(process: u32, signal: Signal) -> Result<(), Error> {
    let signal = match signal {
        Signal::Stop => rustix::process::Signal::STOP,
        Signal::Continue => rustix::process::Signal::CONT,
        Signal::Kill => rustix::process::Signal::KILL,
    };
    send_any(process, signal)
}

/// Sends an arbitrary signal, such as one that selects a shutdown mode of PostgreSQL.
pub(crate) fn send_any(process: u32, signal: rustix::process::Signal) -> Result<(), Error> {
    let Some(id) = i32::try_from(process).ok().and_then(Pid::from_raw) else { return Ok(()) };
    match kill_process(id, signal) {
        Ok(()) | Err(Errno::SRCH) => Ok(()),
        Err(error) => Err(Error::io(format!("sending {signal:?} to process {process}"))(error.into())),
    }
}
