//! Runs Curator, the usual Java client of ZooKeeper, as a baseline.

use std::{env, ops::Range, process::Stdio, time::Duration};

use anyhow::Context as _;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
};
use zklock_testkit::{ZooKeeper, ZooKeeperBuilder};

use crate::measure::Run;

/// A Java process that runs `CuratorPeer.java`.
pub(crate) struct Curator {
    /// What the payments of the next runs do besides locking.
    pub(crate) protection: Protection,
    requests: ChildStdin,
    replies: Lines<BufReader<ChildStdout>>,
    _process: Child,
}

/// The variants have the same order as in `CuratorPeer.java`.
#[derive(Clone, Copy)]
pub(crate) enum Protection {
    LockOnly,
    /// The transaction checks a fencing token.
    Token,
    /// The transaction also stores an idempotency record.
    TokenAndRecord,
}

impl Curator {
    /// Starts the process with the jars in `CURATOR_CLASSPATH`, or with Debian's jars by default. With the
    /// URL of a `database`, each call makes a payment under its lock.
    pub(crate) fn start(connect_string: &str, database: Option<&str>) -> anyhow::Result<Self> {
        let jars = [
            "slf4j-nop",
            "curator-recipes",
            "curator-framework",
            "curator-client",
            "postgresql",
            "mariadb-java-client",
        ];
        let debian = jars.map(|jar| format!("/usr/share/java/{jar}.jar")).join(":");
        let mut process = Command::new("java")
            .args(["-cp", &env::var("CURATOR_CLASSPATH").unwrap_or(debian)])
            .args([concat!(env!("CARGO_MANIFEST_DIR"), "/src/CuratorPeer.java"), connect_string])
            .args(database.map(jdbc_url).transpose()?)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("`java` did not start; scripts/install-servers installs it")?;
        let requests = process.stdin.take().context("the process has no input")?;
        let replies = BufReader::new(process.stdout.take().context("the process has no output")?).lines();
        Ok(Self { protection: Protection::LockOnly, requests, replies, _process: process })
    }

    /// Runs `tasks` threads on each of `instances` clients until the end of `counted`. The rate covers the
    /// calls that end within that range. A payment waits for `pause` between its read and its write.
    /// Returns the run, which has no durations, and the number of all calls.
    pub(crate) async fn run(
        &mut self,
        instances: u32,
        tasks: u32,
        keys: u32,
        pause: Duration,
        counted: Range<Duration>,
    ) -> anyhow::Result<(Run, u32)> {
        let request = format!(
            "{instances} {tasks} {keys} {} {} {} {}\n",
            self.protection as u8,
            pause.as_millis(),
            counted.start.as_millis(),
            counted.end.as_millis()
        );
        self.requests.write_all(request.as_bytes()).await?;

        let reply = self.replies.next_line().await?;
        let reply = reply.context("Curator has exited; scripts/install-servers installs it")?;
        let (counted_calls, all_calls) =
            reply.split_once(' ').context("Curator did not print two numbers")?;

        let rate = counted_calls.parse::<f64>()? / counted.end.saturating_sub(counted.start).as_secs_f64();
        Ok((Run { rate, millis: Vec::new() }, all_calls.parse()?))
    }
}

/// Converts a URL of the testkit, which has the form `scheme://user@host:port/database`.
fn jdbc_url(url: &str) -> anyhow::Result<String> {
    let parts = url.split_once("://").and_then(|(_, rest)| rest.split_once('@'));
    let (user, location) = parts.context("the URL names no user")?;

    if url.starts_with("postgres") {
        Ok(format!("jdbc:postgresql://{location}?user={user}"))
    } else {
        // sqlx prepares its statements on the server, and PostgreSQL's JDBC driver does so by default.
        Ok(format!("jdbc:mariadb://{location}?user={user}&useServerPrepStmts=true"))
    }
}

/// Starts a server with ZooKeeper's usual settings. The testkit's own favor a fast start and little memory.
pub(crate) async fn start_server() -> anyhow::Result<ZooKeeper> {
    let options = ["-Xmx1g", "-XX:TieredStopAtLevel=4", "-Dzookeeper.preAllocSize=65536"];
    let builder = options.into_iter().fold(ZooKeeper::builder(), ZooKeeperBuilder::java_option);
    Ok(builder.fsync(true).start().await?)
}
