use std::{process::Stdio, time::Duration};

use anyhow::{Context as _, bail};
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::timeout,
};

use crate::protocol::{Done, Failed, Order};

/// The time limit for a reply. It is long enough for the slowest contestant to drain the longest
/// queue.
const REPLY_TIMEOUT: Duration = Duration::from_mins(10);

/// A contestant's process, which is killed when this value is dropped.
pub(crate) struct Process {
    name: String,
    _child: Child,
    // The pipe for commands. The contestant exits when it is closed.
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Process {
    /// Starts the process and waits until it has connected to its servers.
    pub(crate) async fn start(name: String, mut command: Command) -> anyhow::Result<Self> {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("starting {name}: {command:?}"))?;
        let input = child.stdin.take().context("the process has no standard input")?;
        let output = child.stdout.take().context("the process has no standard output")?;
        let mut process = Self { name, _child: child, input, output: BufReader::new(output) };
        let Done {} = process.answer().await?;
        Ok(process)
    }

    pub(crate) async fn ask<A: DeserializeOwned>(&mut self, order: Order) -> anyhow::Result<A> {
        self.input
            .write_all(format!("{order}\n").as_bytes())
            .await
            .with_context(|| format!("{} has exited", self.name))?;
        self.answer().await
    }

    async fn answer<A: DeserializeOwned>(&mut self) -> anyhow::Result<A> {
        let mut line = String::new();
        let read = timeout(REPLY_TIMEOUT, self.output.read_line(&mut line)).await;
        if read.with_context(|| format!("{} did not reply within {REPLY_TIMEOUT:?}", self.name))?? == 0 {
            bail!("{} has exited; see its output above for the reason", self.name);
        }
        if let Ok(Failed { error }) = serde_json::from_str(&line) {
            bail!("{}: {error}", self.name);
        }
        serde_json::from_str(&line).with_context(|| format!("{} sent an invalid reply: {line}", self.name))
    }
}
