use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use super::event::{Event, What};

/// The event log of one process. Each line is written with a single unbuffered write, so that it
/// survives a SIGKILL.
#[derive(Debug)]
pub(crate) struct Log(File);

impl Log {
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        OpenOptions::new().create(true).append(true).open(path).map(Self)
    }

    /// Appends an event to the log.
    ///
    /// # Panics
    ///
    /// Panics if the write fails, because a run with an incomplete history cannot be checked.
    pub(super) fn append(&self, at: u64, op: &str, what: What) {
        let event = Event { at, op: op.to_owned(), what };
        let line = serde_json::to_string(&event).map(|line| line + "\n").map_err(io::Error::from);
        line.and_then(|line| (&self.0).write_all(line.as_bytes())).expect("the log can be written");
    }
}

/// Returns the current time in nanoseconds of `CLOCK_BOOTTIME`, the clock that all logs use.
pub(super) fn now() -> u64 {
    let time = crate::system::time_since_boot().expect("the program has read this clock at its start");
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Reads events from log files that are still being written.
#[derive(Debug, Default)]
pub(crate) struct Follower {
    files: Vec<(PathBuf, u64)>,
    pub(super) events: Vec<Event>,
}

impl Follower {
    pub(super) fn add(&mut self, path: PathBuf) {
        self.files.push((path, 0));
    }

    /// Reads the events that were added since the last call. An incomplete last line is left for
    /// the next call; after a SIGKILL, it may never be completed.
    pub(super) fn catch_up(&mut self) -> io::Result<()> {
        for (path, read) in &mut self.files {
            let mut file = match File::open(&*path) {
                Ok(file) => file,
                // The holder has not created its log yet.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            file.seek(SeekFrom::Start(*read))?;
            let mut text = String::new();
            file.read_to_string(&mut text)?;
            for line in text.split_inclusive('\n').take_while(|line| line.ends_with('\n')) {
                *read += line.len() as u64;
                self.events.push(serde_json::from_str(line)?);
            }
        }
        Ok(())
    }
}
