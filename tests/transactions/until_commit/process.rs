//! A holder in a process of its own, which a test can kill or pause.

use std::{
    env,
    io::{BufRead, BufReader, stdin},
    process::{Child, Command, Stdio},
    time::Duration,
};

use zklock::SqlTransaction as _;
use zklock_fixtures::libraries::Library::{Deadpool, Diesel, OldSqlx, SeaOrm, Sqlx, TokioPostgres};
use zklock_testkit::{Signal, send_signal};

use crate::world::{World, builder};

const SETTINGS: &str = "ZKLOCK_TEST_HOLDER";
const READY: &str = "the child holds the lock";

pub(crate) struct Holder(Child);

impl Holder {
    /// Returns once the new process has incremented the counter and locked `/a` for `timeout`.
    pub(crate) fn start(world: &World, timeout: Duration) -> Self {
        let World { library, url, .. } = world;
        let child = Command::new(env::current_exe().unwrap())
            .args(["--exact", "process::child", "--ignored", "--nocapture"])
            .env(SETTINGS, format!("{library:?} {url} {}", timeout.as_millis()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        let mut holder = Self(child.unwrap());
        let mut lines = BufReader::new(holder.0.stdout.as_mut().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains(READY)), "the child got no lock");
        holder
    }

    pub(crate) fn signal(&self, signal: Signal) {
        send_signal(self.0.id(), signal).unwrap();
    }

    /// Lets the process send COMMIT, and checks that the commit fails.
    pub(crate) fn fails_to_commit(mut self) {
        // `wait` closes the child's input.
        let status = self.0.wait().unwrap();
        assert!(status.success(), "the child ended with {status}");
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
#[ignore = "other tests run this one as a child process"]
async fn child() {
    let Ok(settings) = env::var(SETTINGS) else { return };
    let [library, url, millis] = settings.split(' ').collect::<Vec<_>>()[..] else { panic!("{settings}") };
    let all = [Sqlx, OldSqlx, Diesel, TokioPostgres, Deadpool, SeaOrm];
    let mut tx = all.into_iter().find(|each| format!("{each:?}") == library).unwrap().begin(url).await;
    let locks = builder(url).connect().await.unwrap();
    tx.increment().await;
    let timeout = Duration::from_millis(millis.parse().unwrap());
    locks.mutex("/a").timeout(timeout).until_commit(&mut tx).await.unwrap();
    println!("{READY}");
    stdin().read_line(&mut String::new()).unwrap();
    tx.query_text("COMMIT", &[]).await.unwrap_err();
}
