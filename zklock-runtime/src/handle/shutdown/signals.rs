//! The signals that ask a process to stop.

use std::{
    convert::Infallible,
    io, process,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use tokio::runtime::{Builder, Handle};
#[cfg(unix)]
use tokio::signal::unix::{Signal as Terminate, Signal as Interrupt, SignalKind, signal};
#[cfg(windows)]
use tokio::signal::windows::{CtrlC as Interrupt, CtrlShutdown as Terminate, ctrl_c, ctrl_shutdown};

use crate::sync::Mutex;

/// How long further signals count as copies of the first. A wrapper may forward a Ctrl-C that the terminal has also
/// sent to the whole process group. A Ctrl-C after a second must count even if a busy machine has delayed the first signal.
const REPEAT_TIME: Duration = Duration::from_millis(500);

/// The status with which a shell reports a process that SIGINT has ended.
const INTERRUPTED: i32 = 130;

/// Receives Ctrl-C and SIGTERM, or their equivalents on Windows.
pub(super) struct Signals {
    terminate: Terminate,
    interrupt: Interrupt,
}

impl Signals {
    /// Installs the handlers, whose signals `runtime` delivers.
    pub(super) fn install(runtime: &Handle) -> io::Result<Self> {
        let _context = runtime.enter();
        #[cfg(unix)]
        let (terminate, interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        #[cfg(windows)]
        let (terminate, interrupt) = (ctrl_shutdown()?, ctrl_c()?);
        Ok(Self { terminate, interrupt })
    }

    pub(super) async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Makes a Ctrl-C end the process if it follows an earlier signal.
///
/// Tokio never removes a handler, so one thread listens for the rest of the process's life. The background thread of a
/// `Locks` ends with `close`, and the program can still hang after that, for example while it closes its pool.
pub(super) fn exit_on_second_interrupt() -> io::Result<()> {
    static IS_LISTENING: Mutex<bool> = Mutex::new(false);

    let mut is_listening = IS_LISTENING.lock();
    if *is_listening {
        return Ok(());
    }

    // The runtime is built on its own thread, because dropping it after an error would panic in an async task.
    let (installed, outcome) = mpsc::channel();
    thread::Builder::new().name("zklock-signals".into()).spawn(move || {
        let Err(error) = listen(|| _ = installed.send(Ok(())));
        let _ = installed.send(Err(error));
    })?;
    outcome.recv().map_err(io::Error::other)??;

    *is_listening = true;
    Ok(())
}

/// Returns only if the handlers cannot be installed.
fn listen(on_installed: impl FnOnce()) -> io::Result<Infallible> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let mut signals = Signals::install(runtime.handle())?;
    on_installed();

    runtime.block_on(async {
        signals.next().await;
        let first = Instant::now();
        loop {
            signals.interrupt.recv().await;
            if first.elapsed() >= REPEAT_TIME {
                break;
            }
        }
    });

    // This logs nothing, because a blocked log may be what keeps the process from ending.
    process::exit(INTERRUPTED)
}
