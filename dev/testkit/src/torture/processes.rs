//! The supervisor's handles to the holder processes.

use std::fs::File;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use super::args::HolderArgs;
use super::history::Violation;
use super::holder::{BLOCK, BLOCKED, DRAIN, DRAINED, HELD, HOLD_MANY, UNBLOCK};
use super::log::Follower;
use super::record::Record;
use crate::error::Error;
use crate::signal::send;
use crate::system::Signal;

/// How long a holder may take to reply or exit. Its operations time out after a few seconds.
const ENOUGH: Duration = Duration::from_secs(40);

/// All holder processes that are currently running.
#[derive(Debug)]
pub(crate) struct Holders {
    alive: Vec<Holder>,
    logs: PathBuf,
    /// The log files of started holders that have not been passed to a `Follower` yet.
    started: Vec<PathBuf>,
}

#[derive(Debug)]
struct Holder {
    holding: HolderArgs,
    child: Child,
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
}

impl Holders {
    /// Starts `processes` holders with the arguments in `first`. Each gets its own name and log
    /// file.
    pub(super) fn start(processes: usize, first: &HolderArgs, logs: PathBuf) -> Result<Self, Error> {
        let mut this = Self { alive: Vec::new(), logs, started: Vec::new() };
        for number in 0..processes {
            let holder = this.spawn(HolderArgs { number: number as u64, ..first.clone() })?;
            this.alive.push(holder);
        }
        Ok(this)
    }

    /// Adds the log files of all newly started holders to `follower`.
    pub(super) fn register_logs(&mut self, follower: &mut Follower) {
        self.started.drain(..).for_each(|log| follower.add(log));
    }

    fn spawn(&mut self, mut holding: HolderArgs) -> Result<Holder, Error> {
        holding.name = format!("p{}.{}", holding.number, holding.generation);
        holding.log = self.logs.join(format!("{}.jsonl", holding.name));
        self.started.push(holding.log.clone());
        let errors = File::create(self.logs.join(format!("{}.stderr", holding.name)))
            .map_err(Error::io("creating a log"))?;
        let program = std::env::current_exe().map_err(Error::io("locating this executable"))?;
        let mut child = Command::new(program)
            .args(holding.to_args())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(errors)
            .kill_on_drop(true)
            .spawn()
            .map_err(Error::io("starting a holder"))?;
        let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(Error::io("starting a holder")(std::io::ErrorKind::BrokenPipe.into()));
        };
        Ok(Holder { holding, child, input: Some(input), output: BufReader::new(output) })
    }

    /// Returns the number of holders.
    pub(super) fn len(&self) -> usize {
        self.alive.len()
    }

    pub(super) fn name(&self, number: usize) -> &str {
        &self.alive[number].holding.name
    }

    pub(super) fn send(&self, number: usize, signal: Signal) -> Result<(), Error> {
        self.alive[number].send(signal)
    }

    /// Kills a holder and starts a replacement.
    pub(super) async fn kill(&mut self, number: usize) -> Result<(), Error> {
        self.send(number, Signal::Kill)?;
        let _ = self.alive[number].child.wait().await;
        self.respawn(number)
    }

    /// Makes a holder take thousands of locks, and returns how many it got.
    pub(super) async fn hold_many(&mut self, number: usize) -> Option<usize> {
        let answer = self.alive[number].request(HOLD_MANY).await?;
        answer.strip_prefix(HELD)?.trim().parse().ok()
    }

    /// Shuts a holder down cleanly and starts a replacement.
    pub(super) async fn restart(&mut self, number: usize, record: &Record) -> Result<(), Error> {
        self.alive[number].close(record).await;
        self.respawn(number)
    }

    /// Blocks all worker threads of a holder until [`unblock`](Self::unblock) is called. Returns
    /// the number of blocked threads, or `None` if the holder did not reply.
    pub(super) async fn block(&mut self, number: usize) -> Option<usize> {
        let answer = self.alive[number].request(BLOCK).await?;
        answer.strip_prefix(BLOCKED)?.trim().parse().ok()
    }

    pub(super) async fn unblock(&mut self, number: usize) {
        self.alive[number].request(UNBLOCK).await;
    }

    fn respawn(&mut self, number: usize) -> Result<(), Error> {
        let mut holding = self.alive[number].holding.clone();
        holding.generation += 1;
        self.alive[number] = self.spawn(holding)?;
        Ok(())
    }

    /// Makes all holders finish their running operations and start no new ones.
    pub(super) async fn drain(&mut self, record: &Record) {
        for holder in &mut self.alive {
            let name = holder.holding.name.clone();
            if !holder.drain().await {
                record.violation(Violation::NoProgress {
                    what: format!("{name} did not finish its running operations"),
                });
            }
        }
    }

    /// Makes all holders close their locks and exit.
    pub(super) async fn close(&mut self, record: &Record) {
        for holder in &mut self.alive {
            holder.close(record).await;
        }
    }
}

impl Holder {
    async fn drain(&mut self) -> bool {
        self.request(DRAIN).await.is_some_and(|answer| answer == DRAINED)
    }

    /// Sends a command to the holder and returns its reply, or `None` if there is none in time.
    async fn request(&mut self, command: &str) -> Option<String> {
        let answer = async {
            let input = self.input.as_mut()?;
            input.write_all(format!("{command}\n").as_bytes()).await.ok()?;
            let mut line = String::new();
            self.output.read_line(&mut line).await.ok()?;
            Some(line.trim().to_owned())
        };
        timeout(ENOUGH, answer).await.ok().flatten()
    }

    async fn close(&mut self, record: &Record) {
        self.input = None;
        match timeout(ENOUGH, self.child.wait()).await {
            Ok(Ok(status)) if status.success() => {}
            Ok(ended) => record.violation(Violation::NoProgress {
                what: format!("{} exited with {ended:?}", self.holding.name),
            }),
            Err(_) => {
                record.violation(Violation::NoProgress {
                    what: format!("{} did not close its locks", self.holding.name),
                });
                let _ = self.child.kill().await;
            }
        }
    }

    fn send(&self, signal: Signal) -> Result<(), Error> {
        self.child.id().map_or(Ok(()), |id| send(id, signal))
    }
}
