//! Creates a lock store for each test, and starts `zklock` processes.

use std::{
    fs,
    path::PathBuf,
    process::{Output, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, ChildStdout, Command},
};
use zklock::Locks;
use zklock_testkit::{Folder, MariaDb, Postgres, Redis, ZooKeeper, until_answered, wait_until};

use crate::slow_store;

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_zklock");

/// How long a test waits for an event before it fails.
pub(crate) const DEADLINE: Duration = Duration::from_mins(2);

/// Turns each `async fn(Store)` into a module with one test per store.
macro_rules! on_stores {
    ($stores:tt: $($test:ident),+ $(,)?) => { $(on_stores!(@test $test $stores);)+ };
    (@test $test:ident [$($name:ident = $store:ident),+]) => {
        mod $test {
            $(#[tokio::test]
            async fn $name() {
                super::$test(crate::support::Store::$store).await;
            })+
        }
    };
}

macro_rules! on_every_store {
    ($($test:ident),+ $(,)?) => {
        on_stores!(
            [postgres = Postgres, mariadb = MariaDb, sqlite = Sqlite, redis = Redis, zookeeper = ZooKeeper]:
            $($test),+
        );
    };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Store {
    Postgres,
    MariaDb,
    Sqlite,
    Redis,
    ZooKeeper,
}

/// An empty lock store, and an empty working directory for the processes that use it.
pub(crate) struct Site {
    pub(crate) url: String,
    folder: Folder,
}

impl Site {
    pub(crate) async fn new(store: Store) -> Self {
        let folder = Folder::create("cli").unwrap();
        let url = match store {
            Store::Postgres => Postgres::shared().await.unwrap().create_database("cli").await.unwrap(),
            Store::MariaDb => MariaDb::shared().await.unwrap().create_database("cli").await.unwrap(),
            Store::Sqlite => format!("sqlite:{}?mode=rwc", folder.path().join("shop.db").display()),
            Store::ZooKeeper => ZooKeeper::shared().await.unwrap().chroot("cli").await.unwrap().url(),
            Store::Redis => {
                let server = Redis::shared().await.unwrap();
                let url = server.new_database();
                server.backdate(&url).unwrap();
                url
            }
        };
        Self { url, folder }
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Returns a command for `program` that has this site's environment and working directory.
    pub(crate) fn command(&self, program: &str) -> Command {
        // A shell starts a background job with SIGINT ignored, and the tests may run in such a job.
        let mut command = Command::new("env");
        command.args(["--default-signal", program]).env("ZKLOCK_URL", &self.url);
        command.env_remove("ZKLOCK_DATABASE_URL").env_remove("ZKLOCK_ZOOKEEPER_AUTH");
        command.current_dir(self.folder.path()).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Returns the command `zklock ARGS`. The arguments are separated by spaces.
    pub(crate) fn zklock(&self, args: &str) -> Command {
        let mut command = self.command(BINARY);
        command.args(["--connect-timeout", "1m"]).args(args.split_whitespace());
        command
    }

    /// Returns a command that runs a shell script under the lock `/job`.
    pub(crate) fn run(&self, options: &str, script: &str) -> Command {
        let mut command = self.zklock(&format!("run /job {options} -- sh -c"));
        command.arg(script);
        command
    }

    pub(crate) async fn locks(&self) -> Locks {
        Locks::builder(&self.url).connect_timeout(DEADLINE).await.unwrap()
    }

    /// Waits until the queue of `/job` has `length` entries.
    pub(crate) async fn wait_for_queue(&self, length: usize) {
        let locks = self.locks().await;
        let has_length = async || locks.inspect("/job").await.is_ok_and(|queue| queue.len() == length);
        wait_until(DEADLINE, format!("a queue of {length}"), has_length).await.unwrap();
        locks.close().await;
    }
}

/// The result of a process that has exited.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Finished {
    #[track_caller]
    pub(crate) fn expect_code(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "{self:?}");
        self
    }

    /// Checks that standard error contains `text`, and not the password that the tests use.
    #[track_caller]
    pub(crate) fn expect_message(self, text: &str) -> Self {
        assert!(self.stderr.contains(text) && !self.stderr.contains("hunter2"), "{text}: {self:?}");
        self
    }
}

impl From<Output> for Finished {
    fn from(output: Output) -> Self {
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Self { code: output.status.code(), stdout: text(output.stdout), stderr: text(output.stderr) }
    }
}

/// Runs `command` to its end.
///
/// A command that only reads is run again if the store did not reply in time.
pub(crate) async fn finish(mut command: Command) -> Finished {
    if slow_store::only_reads(&command) {
        return slow_store::finish_answered(command).await;
    }
    within_deadline(command.output()).await.unwrap().into()
}

/// Runs a command with `--no-wait` to its end. The command is run again if the store did not reply
/// within the second that a try allows.
pub(crate) async fn finish_try(command: impl Fn() -> Command) -> Finished {
    let attempt = async || {
        let finished = finish(command()).await;
        if finished.code == Some(125) && finished.stderr.contains("no answer from") {
            Err(finished)
        } else {
            Ok(finished)
        }
    };
    let (Ok(finished) | Err(finished)) = until_answered(attempt).await;
    finished
}

/// Runs a script that outlasts its `--timeout`. The script prints a line once it is ready. If a slow
/// machine stops it before that, it is run again with a longer timeout.
pub(crate) async fn run_past_timeout(site: &Site, options: &str, script: &str) -> Finished {
    for timeout in ["500ms", "2s", "10s", "1m"] {
        let finished = finish(site.run(&format!("--timeout {timeout} {options}"), script)).await;
        if !finished.stdout.is_empty() {
            return finished;
        }
    }
    panic!("the script never became ready");
}

/// Runs `zklock run` with a short `--wait` for a lock that is held. The run is repeated if a slow
/// store did not reply within the wait.
pub(crate) async fn run_until_wait_expires(site: &Site, options: &str) -> Finished {
    for wait in ["200ms", "2s", "10s", "1m"] {
        let finished = finish(site.run(&format!("--wait {wait} {options}"), "touch ran")).await;
        if finished.code != Some(125) && finished.stderr.contains("held by") {
            return finished;
        }
    }
    panic!("the store never named the holder");
}

/// A running process. Its standard input stays open until `finish` is called, so a script can wait
/// for the test with `read`.
pub(crate) struct Running {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

impl Running {
    pub(crate) fn start(mut command: Command) -> Self {
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        Self { stdout: BufReader::new(child.stdout.take().unwrap()), child }
    }

    /// Returns the next line of standard output.
    pub(crate) async fn line(&mut self) -> String {
        let mut line = String::new();
        if within_deadline(self.stdout.read_line(&mut line)).await.unwrap() == 0 {
            let mut stderr = BufReader::new(self.child.stderr.take().unwrap());
            within_deadline(stderr.read_line(&mut line)).await.unwrap();
            panic!("the process ended early: {line}");
        }
        line.trim_end().to_owned()
    }

    pub(crate) fn id(&self) -> Pid {
        Pid::from_raw(self.child.id().unwrap().try_into().unwrap()).unwrap()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(self.id(), signal).unwrap();
    }

    /// Closes standard input, and waits for the process to exit. Standard output is not collected.
    pub(crate) async fn finish(self) -> Finished {
        within_deadline(self.child.wait_with_output()).await.unwrap().into()
    }
}

pub(crate) async fn within_deadline<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, future).await.unwrap()
}

/// Returns `true` if the process exists and is not a zombie.
pub(crate) fn is_alive(process: &str) -> bool {
    fs::read_to_string(format!("/proc/{process}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

/// Waits until zklock has reaped its child `process`, and so has seen its end.
pub(crate) async fn wait_until_reaped(process: &str) {
    let is_reaped = async || !fs::exists(format!("/proc/{process}")).unwrap();
    wait_until(DEADLINE, "zklock to reap its child", is_reaped).await.unwrap();
}

/// A script that ignores SIGTERM and starts a second process, which ignores it too. The script
/// prints both process ids, and then waits.
pub(crate) const STUBBORN: &str = "trap '' TERM; sleep 600 & echo $$ $!; wait";

/// Runs `zklock ARGS`, in which the word `{}` stands for `typed`, which may contain blanks.
pub(crate) async fn finish_typed(site: &Site, args: &str, typed: &str) -> Finished {
    let mut command = site.zklock("");
    command.args(args.split(' ').map(|word| word.replace("{}", typed)));
    finish(command).await
}
