//! Collects the log of the whole test process, including that of zklock's background threads.

use std::{
    io,
    sync::{Mutex, Once, PoisonError},
};

use tracing::Level;

static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

/// Starts collecting warnings and errors, unless another test has done so already.
pub fn start() {
    start_at(Level::WARN);
}

/// Starts collecting the events up to `level`. The first call decides the level for the whole process.
pub fn start_at(level: Level) {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| tracing_subscriber::fmt().with_max_level(level).with_writer(|| Writer).init());
}

/// Returns the lines that contain all of `texts`. The tests share the log, so one of the texts must
/// be unique to the calling test.
pub fn lines_with(texts: &[&str]) -> Vec<String> {
    let log = LOG.lock().unwrap_or_else(PoisonError::into_inner);
    let log = String::from_utf8_lossy(&log);
    log.lines().filter(|line| texts.iter().all(|text| line.contains(text))).map(str::to_owned).collect()
}

/// Returns the number of lines that [`lines_with`] finds.
pub fn count(texts: &[&str]) -> usize {
    lines_with(texts).len()
}

struct Writer;

impl io::Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().unwrap_or_else(PoisonError::into_inner).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
