//! A process that holds one plain lock in a `Locks` without a pool, until its program kills it.
//!
//! The process runs this executable with the argument [`COMMAND`]. It prints one line when its request has ended,
//! and answers each line of its input with the state of its lock. It exits when that input is closed.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use zklock::{Error, Guard, Locks};

use crate::language::Kind;

pub(crate) const COMMAND: &str = "victim";

/// The store frees the lock of a killed process after this time. zklock accepts no shorter session.
pub(crate) const SESSION: Duration = Duration::from_secs(1);

const HELD: &str = "held";
const NOT_HELD: &str = "not held";

/// The process as its program sees it. Dropping this value kills the process.
pub(crate) struct Victim {
    process: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Victim {
    /// Starts a process that asks `store` for a lock. Returns `None` if it has not got that lock within `wait`.
    pub(crate) async fn start(store: &str, kind: Kind, path: &str, wait: Duration) -> Result<Option<Self>> {
        let mut process = Command::new(std::env::current_exe()?)
            .args([COMMAND, store, &format!("{kind:?}"), path, &wait.as_millis().to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let input = process.stdin.take().context("the process has no input")?;
        let output = BufReader::new(process.stdout.take().context("the process has no output")?).lines();

        let mut victim = Self { process, input, output };
        if victim.read_state().await? {
            return Ok(Some(victim));
        }
        victim.process.wait().await?;
        Ok(None)
    }

    /// Kills the process, and returns whether it has had its lock until then.
    pub(crate) async fn kill(mut self) -> Result<bool> {
        self.input.write_all(b"\n").await?;
        let was_held = self.read_state().await?;
        self.process.kill().await?;
        Ok(was_held)
    }

    async fn read_state(&mut self) -> Result<bool> {
        match self.output.next_line().await?.as_deref() {
            Some(HELD) => Ok(true),
            Some(NOT_HELD) => Ok(false),
            other => bail!("the process has printed {other:?}"),
        }
    }
}

/// Runs in the process. `arguments` follow the [`COMMAND`].
pub(crate) async fn run(arguments: &[String]) -> Result<()> {
    let [store, kind, path, wait] = arguments else { bail!("{arguments:?} are not four arguments") };
    let kind =
        Kind::ALL.into_iter().find(|known| format!("{known:?}") == *kind).context("the kind is unknown")?;
    let wait = Duration::from_millis(wait.parse()?);

    let locks = match Locks::builder(store).session_timeout(SESSION).connect().await {
        Ok(locks) => locks,
        Err(error) => return report_failure(error),
    };
    match kind.lock(&locks, std::slice::from_ref(path)).wait(wait).acquire().await {
        Ok(guard) => report_state(&guard),
        Err(error) => {
            locks.close().await;
            report_failure(error)
        }
    }
}

/// Blocks the main thread. zklock's tasks go on, because they do not run there.
fn report_state(guard: &Guard) -> Result<()> {
    println!("{HELD}");
    for line in std::io::stdin().lines() {
        line?;
        println!("{}", if guard.is_held() { HELD } else { NOT_HELD });
    }
    Ok(())
}

fn report_failure(error: Error) -> Result<()> {
    match error {
        Error::Busy { .. } | Error::Lost { .. } | Error::Unavailable { .. } | Error::WrongKind { .. } => {
            println!("{NOT_HELD}");
            Ok(())
        }
        error => Err(error.into()),
    }
}
