//! A process that dies with more locks than the servers can take away at once.

use std::{env, time::Duration};

use tokio::task::JoinSet;
use zklock_testkit::{Signal, ZooKeeper};

use crate::{
    child::{Child, hear, say},
    roles::URL,
    support::{Outcome, SOON, patient, soon, until},
};

const HELD: usize = 3_000;

/// The end of a session is one transaction that names all of its nodes. When it is longer than what a server reads, the
/// server never starts again.
#[tokio::test(flavor = "multi_thread")]
async fn g08_a_server_starts_again_after_a_process_with_thousands_of_locks_was_killed() -> Outcome {
    // It reads twice as much at a time: more than one session may have, and less than all of these.
    let server = ZooKeeper::builder().jute_max_buffer(550_000).start().await?;
    let holder = Child::start("hoard", &[(URL, &server.url())])?;
    holder.says_within(4 * SOON, "held")?;
    assert!(ephemerals(&server).await? >= HELD);
    holder.signal(Signal::Kill)?;
    until("all its sessions to end", async || matches!(ephemerals(&server).await, Ok(0))).await?;
    // A write that is answered: what came before it is in the log.
    server.chroot("after").await?;
    server.restart().await.map_err(|error| format!("the server does not start again: {error}"))?;
    let locks = patient(&server.url()).connect().await?;
    Ok(soon("a lock of the dead", locks.mutex(path(0)).acquire()).await?.release().await?)
}

/// In a child: takes them all, and keeps them.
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

/// How many nodes of sessions the server has.
async fn ephemerals(server: &ZooKeeper) -> Outcome<usize> {
    let figures = server.word("mntr").await?;
    let count = figures.lines().find_map(|line| line.strip_prefix("zk_ephemerals_count"));
    Ok(count.ok_or("it does not count them")?.trim().parse()?)
}
