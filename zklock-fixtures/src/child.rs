//! Child processes that a test talks to, pauses and kills.

use std::{
    env,
    io::{BufRead, BufReader, Write},
    process::{Child as Process, ChildStdin, Command, Stdio},
    sync::mpsc::{self, Receiver},
    thread,
    time::Duration,
};

use zklock_testkit::{Signal, send_signal};

use crate::{Outcome, SOON};

/// The environment variable that selects what a child process does.
pub const ROLE: &str = "ZKLOCK_TEST_ROLE";

/// The prefix of each line that a child sends to its parent. It separates those lines from the
/// output of the test harness.
const MARK: &str = "@@ ";

/// A child process that runs the ignored test `roles::child` of this same test executable.
#[derive(Debug)]
pub struct Child {
    process: Process,
    input: Option<ChildStdin>,
    lines: Receiver<String>,
}

impl Child {
    /// Starts a child with `role` in the variable [`ROLE`], and with `settings` as further variables.
    pub fn start(role: &str, settings: &[(&str, &str)]) -> Outcome<Self> {
        let mut process = Command::new(env::current_exe()?)
            .args(["--exact", "roles::child", "--ignored", "--nocapture"])
            .env(ROLE, role)
            .envs(settings.iter().copied())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let input = process.stdin.take();
        let output = process.stdout.take().ok_or("the child has no output")?;
        let (line, lines) = mpsc::channel();
        thread::spawn(move || {
            for text in BufReader::new(output).lines().map_while(Result::ok) {
                if let Some((_, said)) = text.split_once(MARK) {
                    let _ = line.send(said.to_owned());
                }
            }
        });
        Ok(Self { process, input, lines })
    }

    /// Waits for the child's next line, which must start with `expected`. Returns the rest of the
    /// line.
    pub fn says(&self, expected: &str) -> Outcome<String> {
        self.says_within(SOON, expected)
    }

    /// Like [`Self::says`], but waits for at most `time`.
    pub fn says_within(&self, time: Duration, expected: &str) -> Outcome<String> {
        let said =
            self.lines.recv_timeout(time).map_err(|error| format!("waited for {expected:?}: {error}"))?;
        let rest =
            said.strip_prefix(expected).ok_or_else(|| format!("said {said:?} instead of {expected:?}"))?;
        Ok(rest.trim().to_owned())
    }

    /// Sends a line, which the child reads with [`hear`].
    pub fn tell(&mut self, line: &str) -> Outcome {
        let input = self.input.as_mut().ok_or("the child has no input")?;
        writeln!(input, "{line}")?;
        Ok(input.flush()?)
    }

    /// Sends a signal to the child.
    pub fn signal(&self, signal: Signal) -> Outcome {
        Ok(send_signal(self.process.id(), signal)?)
    }

    /// Closes the child's input, and checks that the child exits successfully.
    pub fn ends(mut self) -> Outcome {
        drop(self.input.take());
        let status = self.process.wait()?;
        if status.success() { Ok(()) } else { Err(format!("the child ended with {status}").into()) }
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Sends a line to the parent. Call this in the child.
pub fn say(line: &str) {
    println!("{MARK}{line}");
}

/// Blocks until the parent sends a line. Call this in the child.
pub fn hear() -> Outcome<String> {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    Ok(line.trim().to_owned())
}
