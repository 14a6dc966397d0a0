//! Writes the log events of the library to standard error.
//!
//! The library logs from the thread that sends heartbeats, and `run` logs while it supervises its
//! child. Neither may block when standard error is a full pipe or a stopped terminal, because the
//! child would then keep running after the lock is lost. A separate thread therefore does the
//! writing, and events are dropped if that thread falls too far behind.

use std::{
    io::{self, IsTerminal},
    sync::{
        OnceLock,
        mpsc::{self, SyncSender},
    },
    thread,
};

use tracing_subscriber::{
    filter::{LevelFilter, Targets},
    layer::SubscriberExt,
    util::SubscriberInitExt,
};
use zklock::__private::typed::bounded;

use crate::output;

/// The target of the events that explain a delay or give a hint. They are shown on a terminal and with
/// `--verbose`, but not otherwise, because cron would mail them.
pub(crate) const NOTICE: &str = "zklock::notice";

/// The channel to the thread that writes the log. It is process-wide, like the subscriber that uses it.
static LOG: OnceLock<SyncSender<Message>> = OnceLock::new();

enum Message {
    Line(String),
    /// Asks for a reply, which shows that all earlier lines have been written.
    Flush(SyncSender<()>),
}

/// Starts the thread, and installs the global `tracing` subscriber.
pub(crate) fn start(verbose: bool) -> io::Result<()> {
    let (sender, messages) = mpsc::sync_channel(256);
    thread::Builder::new().spawn(move || {
        for message in messages {
            match message {
                Message::Line(line) => {
                    output::print_error(&format!("zklock: {}", output::escape(&bounded(&line))));
                }
                Message::Flush(reply) => {
                    let _ = reply.send(());
                }
            }
        }
    })?;

    let sender = LOG.get_or_init(|| sender);
    let format = tracing_subscriber::fmt::layer()
        .without_time()
        .with_target(false)
        .with_writer(move || Writer(sender));

    let mut targets =
        Targets::new().with_target("zklock", if verbose { LevelFilter::DEBUG } else { LevelFilter::WARN });
    if io::stderr().is_terminal() {
        targets = targets.with_target(NOTICE, LevelFilter::INFO);
    }

    tracing_subscriber::registry().with(format).with(targets).init();
    Ok(())
}

/// Waits until all events so far have been written.
pub(crate) fn flush() {
    let (reply, written) = mpsc::sync_channel(1);
    if LOG.get().is_some_and(|log| log.send(Message::Flush(reply)).is_ok()) {
        let _ = written.recv();
    }
}

struct Writer(&'static SyncSender<Message>);

/// The subscriber formats each event completely, and passes it to a single call of `write`.
impl io::Write for Writer {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let _ = self.0.try_send(Message::Line(String::from_utf8_lossy(event).trim().to_owned()));
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
