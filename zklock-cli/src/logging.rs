//! Writes the log events of the library to standard error.
//!
//! The library logs from the thread that sends heartbeats, and `run` logs while it supervises its
//! child. Neither may block when standard error is a full pipe or a stopped terminal, because the
//! child would then keep running after the lock is lost. A separate thread therefore does the
//! writing, and events are dropped if that thread falls too far behind.

use std::{
    io,
    sync::mpsc::{self, SyncSender},
    thread,
};

use tracing_subscriber::{
    filter::{LevelFilter, Targets},
    layer::SubscriberExt,
    util::SubscriberInitExt,
};

use crate::output;

/// A handle to the thread that writes the log.
#[derive(Clone)]
pub(crate) struct Log(SyncSender<Message>);

enum Message {
    Line(String),
    /// Asks for a reply, which shows that all earlier lines have been written.
    Flush(SyncSender<()>),
}

impl Log {
    /// Starts the thread, and installs the global `tracing` subscriber.
    pub(crate) fn start(verbose: bool) -> Self {
        let (sender, messages) = mpsc::sync_channel(256);
        thread::spawn(move || {
            for message in messages {
                match message {
                    Message::Line(line) => output::print_error(&format!("zklock: {}", output::escape(&line))),
                    Message::Flush(reply) => {
                        let _ = reply.send(());
                    }
                }
            }
        });
        let log = Self(sender);
        let writer = log.clone();
        let format = tracing_subscriber::fmt::layer()
            .without_time()
            .with_target(false)
            .with_writer(move || writer.clone());
        let level = if verbose { LevelFilter::DEBUG } else { LevelFilter::WARN };
        tracing_subscriber::registry().with(format).with(Targets::new().with_target("zklock", level)).init();
        log
    }

    /// Waits until all events so far have been written.
    pub(crate) fn flush(&self) {
        let (reply, written) = mpsc::sync_channel(1);
        if self.0.send(Message::Flush(reply)).is_ok() {
            let _ = written.recv();
        }
    }
}

/// The subscriber formats each event completely, and passes it to a single call of `write`.
impl io::Write for Log {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let _ = self.0.try_send(Message::Line(String::from_utf8_lossy(event).trim().to_owned()));
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
