//! Tests a process that dies with more locks than ZooKeeper can delete in one transaction.

use std::{env, time::Duration};

use tokio::task::JoinSet;
use zklock_fixtures::{
    Outcome, SOON,
    child::{Child, hear, say},
    patient,
    process::URL,
    soon, until,
};
use zklock_testkit::{Signal, ZooKeeper};

const HELD: usize = 3_000;

/// ZooKeeper ends a session with one transaction that lists all its nodes. If that transaction is
/// too large to read back from the log, the server can never start again.
#[tokio::test(flavor = "multi_thread")]
async fn g08_a_server_starts_again_after_a_process_with_thousands_of_locks_was_killed() -> Outcome {
    // The server can read twice this size. That is more than zklock puts in one session, but less
    // than all the locks of this test.
    let server = ZooKeeper::builder().jute_max_buffer(550_000).start().await?;
    let holder = Child::start("hoard", &[(URL, &server.url())])?;
    holder.says_within(4 * SOON, "held")?;
    assert!(ephemerals(&server).await? >= HELD);
    holder.signal(Signal::Kill)?;
    until("all its sessions to end", async || matches!(ephemerals(&server).await, Ok(0))).await?;
    // Once this write is acknowledged, the ends of the sessions are in the server's log.
    server.chroot("after").await?;
    server.restart().await.map_err(|error| format!("the server does not start again: {error}"))?;
    let locks = patient(&server.url()).connect().await?;
    Ok(soon("a lock of the killed process", locks.mutex(path(0)).acquire()).await?.release().await?)
}

/// Runs in a child process. It takes all the locks and keeps them.
pub(crate) async fn child() -> Outcome {
    let locks = patient(&env::var(URL)?).session_timeout(Duration::from_secs(10)).connect().await?;
    let mut asked = JoinSet::new();
    for number in 0..HELD {
        asked.spawn(locks.mutex(path(number)).acquire());
    }
    let _guards = asked.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
    say("held");
    hear().map(drop)
}

fn path(number: usize) -> String {
    format!("/orders/{}{number}", "x".repeat(400))
}

/// Returns the number of ephemeral nodes on the server.
async fn ephemerals(server: &ZooKeeper) -> Outcome<usize> {
    let figures = server.word("mntr").await?;
    let count = figures.lines().find_map(|line| line.strip_prefix("zk_ephemerals_count"));
    Ok(count.ok_or("the server reports no count of ephemeral nodes")?.trim().parse()?)
}
