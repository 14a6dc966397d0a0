//! Runs the demo as it would be deployed: one process for each port, with the locks on ZooKeeper and
//! the orders in MariaDB. `scripts/demo` starts this with `--launch`.
//!
//! The servers come from `zklock-testkit`. They and the two processes are killed when their handles
//! are dropped. If the launcher itself is killed, the testkit's watchdog kills them and removes their
//! files.

use std::{
    env,
    fmt::Display,
    process::{ExitCode, Stdio},
};

use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
};
use zklock::sqlx::{self, Connection, MySqlConnection};
use zklock_testkit::{Folder, MariaDb, ZooKeeper};

use crate::{
    Args,
    drive::{Drive, say},
    server::Server,
};

/// Starts the servers and the two processes. With `--drive`, it returns after the scenarios.
/// Otherwise it runs until it is dropped.
///
/// `reserved` keeps other programs off the two `ports` while the servers start.
pub(crate) async fn launch(args: &Args, ports: [u16; 2], reserved: Vec<Server>) -> Result<ExitCode, String> {
    eprintln!("Starting a temporary ZooKeeper and MariaDB ...");
    let (zookeeper, mariadb) = tokio::try_join!(ZooKeeper::start(), MariaDb::start()).map_err(text)?;
    let deployment = Deployment {
        host: &args.host,
        ports,
        locks: format!("{}/shop", zookeeper.url()),
        database: mariadb.create_database("shop").await.map_err(text)?,
        folder: Folder::create("two_ports").map_err(text)?,
    };
    drop(reserved);
    let (mut left, mut right) = tokio::try_join!(deployment.start(0), deployment.start(1))?;

    if args.drive {
        let mut drive = Drive::connect(&args.host, ports).await?;
        drive.run_scenarios().await?;
        let mut reader = MySqlConnection::connect(&deployment.database).await.map_err(text)?;
        let dirty_reads = sqlx::raw_sql("SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED");
        dirty_reads.execute(&mut reader).await.map_err(text)?;
        let uncommitted = async || {
            let paid = sqlx::query_scalar("SELECT paid FROM orders WHERE id = 42");
            paid.fetch_one(&mut reader).await.map_err(text)
        };
        drive.killed_process(&mut right, uncommitted).await?;
        return Ok(drive.finish());
    }

    crate::announce(args, &ports);
    say(format_args!("The locks are at {}, and the orders at {}.", deployment.locks, deployment.database));
    say("Ctrl-C ends all processes and deletes their data.");
    for (port, process) in ports.into_iter().zip([&left, &right]) {
        show_process(port, process);
    }
    loop {
        let index = tokio::select! {
            _ = left.wait() => 0,
            _ = right.wait() => 1,
        };
        say(format_args!("The process on port {} has ended, and is started again.", ports[index]));
        let process = if index == 0 { &mut left } else { &mut right };
        *process = deployment.start(index).await?;
        show_process(ports[index], process);
    }
}

/// What the two processes have in common.
struct Deployment<'a> {
    host: &'a str,
    ports: [u16; 2],
    locks: String,
    database: String,
    folder: Folder,
}

impl Deployment<'_> {
    /// Starts the process for `ports[index]`, and waits until it serves requests.
    async fn start(&self, index: usize) -> Result<Child, String> {
        let (port, peer) = (self.ports[index], self.ports[1 - index]);
        let failed = |error: &dyn Display| format!("cannot start the process on port {port}: {error}");
        let mut command = Command::new(env::current_exe().map_err(|error| failed(&error))?);
        // Ctrl-C must not reach the process, or the launcher might start it again.
        #[cfg(unix)]
        command.process_group(0);
        let mut process = command
            .args(["--host", self.host, "--port", &port.to_string(), "--peer", &format!(":{peer}")])
            .args(["--url", &self.locks, "--database", &self.database])
            // The watchdog recognizes a process by this folder and by its empty input.
            .current_dir(self.folder.path())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| failed(&error))?;
        // The process prints its URL when it is ready. If it fails, it prints the cause as an error.
        let output = process.stdout.take().ok_or_else(|| failed(&"it has no output"))?;
        let url = BufReader::new(output).lines().next_line().await.map_err(|error| failed(&error))?;
        url.map(|_| process).ok_or_else(|| failed(&"it has exited"))
    }
}

fn show_process(port: u16, process: &Child) {
    if let Some(id) = process.id() {
        say(format_args!("To kill the process on port {port}, run: kill -9 {id}"));
    }
}

fn text(error: impl Display) -> String {
    error.to_string()
}
