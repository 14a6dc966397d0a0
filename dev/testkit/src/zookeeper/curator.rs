//! Apache Curator's locks, in a Java process.

use std::env;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout};
use tokio::time::timeout;

use super::chroot::Chroot;
use super::install::Install;
use crate::error::Error;

/// How long Curator may take to answer. Its own wait for a lock is one minute.
const DEADLINE: Duration = Duration::from_mins(2);

/// A process that takes Curator's locks on one path. Dropping this value kills the process.
///
/// The verbs are `acquire`, `try` and `release`. The locks are `mutex`, `read` and `write`. The
/// answers are `held`, `busy` and `released`.
#[derive(Debug)]
pub struct Curator {
    process: Child,
    input: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Curator {
    /// Starts the process with the jars in `CURATOR_CLASSPATH`, or with Debian's jars by default.
    /// With a digest `login`, Curator gives its nodes the ACL of the chroot.
    pub async fn start(chroot: &Chroot, path: &str, login: Option<&str>) -> Result<Self, Error> {
        let jars = ["slf4j-nop", "curator-recipes", "curator-framework", "curator-client"];
        let debian = jars.map(|jar| format!("/usr/share/java/{jar}.jar")).join(":");
        let mut process = Install::java_client(env::var("CURATOR_CLASSPATH").unwrap_or(debian))?
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/src/zookeeper/CuratorLocks.java"))
            .args([&chroot.connect_string(), path])
            .args(login)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(Error::io("starting Curator"))?;

        let failed = |reason| Error::Start { server: "Curator", reason, log: String::new() };
        let pipes = process.stdin.take().zip(process.stdout.take());
        let (input, output) = pipes.ok_or_else(|| failed("it has no pipes".to_owned()))?;

        let mut curator = Self { process, input, answers: BufReader::new(output).lines() };
        let ready = curator.says("ready").await;
        ready.map_err(|error| failed(format!("{error}; scripts/install-servers installs Curator")))?;
        Ok(curator)
    }

    /// Sends a command, and checks its answer.
    pub async fn does(&mut self, verb: &str, lock: &str, answer: &str) -> Result<(), Error> {
        self.send(verb, lock).await?;
        let said = self.says(answer).await;
        said.map_err(|error| Error::Answer { asked: format!("{verb} {lock}"), answer: error.to_string() })
    }

    /// Sends a command without waiting for its answer.
    pub async fn send(&mut self, verb: &str, lock: &str) -> Result<(), Error> {
        let line = format!("{verb} {lock}\n");
        self.input.write_all(line.as_bytes()).await.map_err(Error::io("writing to Curator"))
    }

    /// Waits for the next answer, and checks it.
    pub async fn says(&mut self, expected: &str) -> Result<(), Error> {
        match timeout(DEADLINE, self.answers.next_line()).await {
            Ok(Ok(Some(answer))) if answer == expected => Ok(()),
            other => {
                Err(Error::Answer { asked: format!("Curator's {expected:?}"), answer: format!("{other:?}") })
            }
        }
    }

    /// Kills the process, which leaves its session open.
    pub async fn kill(&mut self) -> Result<(), Error> {
        self.process.kill().await.map_err(Error::io("killing Curator"))
    }
}
