use crate::error::Error;
use crate::system::{self, Signal};

/// Sends a signal to a process, such as a lock holder that the test has started.
///
/// It is not an error if the process no longer exists.
///
/// # Errors
///
/// Returns [`Error::Io`] if this process is not permitted to signal the target, and always on Windows.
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
    system::send_signal(process, signal)
        .map_err(Error::io(format!("sending {signal:?} to process {process}")))
}
