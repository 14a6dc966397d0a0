//! Catches the signals that `run` forwards to its child.

use std::{future::poll_fn, io, task::Poll};

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use super::processes;

const FORWARDED: [Signal; 7] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2, Signal::ALARM];

pub(super) struct Signals {
    caught: Vec<(Signal, unix::Signal)>,
    /// The signals that were ignored when this process started. Bit 0 stands for signal 1.
    ignored: u64,
    /// The latest signal that asked this process to stop.
    stop_request: Option<Signal>,
}

impl Signals {
    /// Catches the forwarded signals that would otherwise end this process.
    pub(super) fn catch() -> io::Result<Self> {
        let mut signals = Self { caught: Vec::new(), ignored: ignored(), stop_request: None };
        for signal in FORWARDED {
            signals.forward(signal)?;
        }
        Ok(signals)
    }

    /// Prepares for the start of the child. This process must not be suspended from then on, because
    /// its heartbeats would stop while the child keeps running.
    pub(super) fn prevent_suspension(&mut self) -> io::Result<()> {
        for signal in [Signal::TSTP, Signal::TTIN, Signal::TTOU] {
            // tokio never removes a handler, so the signal has no effect once the stream is dropped.
            drop(self.listen(signal)?);
        }
        // SIGWINCH is caught only now, because it must not end the wait for the lock.
        self.forward(Signal::WINCH)
    }

    /// Waits for the next signal. This method is cancel safe.
    pub(super) async fn next(&mut self) -> Signal {
        let signal = poll_fn(|context| {
            let mut caught = self.caught.iter_mut();
            let ready =
                caught.find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
            ready.map_or(Poll::Pending, Poll::Ready)
        })
        .await;
        if asks_to_stop(signal) {
            self.stop_request = Some(signal);
        }
        signal
    }

    /// Returns the latest signal from `next` that asks this process to stop.
    pub(super) fn stop_request(&self) -> Option<Signal> {
        self.stop_request
    }

    fn forward(&mut self, signal: Signal) -> io::Result<()> {
        let stream = self.listen(signal)?;
        self.caught.extend(stream.map(|stream| (signal, stream)));
        Ok(())
    }

    /// Installs a handler, unless the signal is ignored. A handler would undo the effect of
    /// nohup(1), both for this process and for the child.
    fn listen(&self, signal: Signal) -> io::Result<Option<unix::Signal>> {
        let is_ignored = self.ignored & (1 << (signal.as_raw() - 1)) != 0;
        if is_ignored {
            return Ok(None);
        }
        unix::signal(SignalKind::from_raw(signal.as_raw())).map(Some)
    }
}

pub(super) fn asks_to_stop(signal: Signal) -> bool {
    matches!(signal, Signal::HUP | Signal::INT | Signal::QUIT | Signal::TERM)
}

/// Returns the exit code that a shell reports for a process that `signal` has ended.
pub(super) fn exit_code(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

/// Returns the mask of ignored signals. Only Linux offers it to safe code, so the mask is empty on
/// other systems.
fn ignored() -> u64 {
    processes::own_status("SigIgn:").and_then(|mask| u64::from_str_radix(&mask, 16).ok()).unwrap_or(0)
}
