use std::time::Duration;

use crate::ensemble::Ensemble;
use crate::error::Error;
use crate::torture::paths::WRAPPING;
use crate::wait::wait_until;
use crate::zookeeper::ZooKeeper;

/// How many sequence numbers remain for [`WRAPPING`] at the start, so that they run out early in
/// the run.
const LEFT: i32 = 60;

/// Starts an ensemble of three servers in which the sequence counter of [`WRAPPING`] is about to
/// overflow.
pub(super) async fn start() -> Result<Ensemble, Error> {
    const CATCH_UP: Duration = Duration::from_mins(1);

    // With `syncLimit=10`, an isolated leader takes five seconds to notice, which is long enough
    // for the other members to expire a session. The lowered buffer limit makes a server read at
    // most 1,100,000 bytes per message, so a few thousand locks of a killed process exceed it.
    let settings = ZooKeeper::builder().config_line("syncLimit=10").jute_max_buffer(550_000);
    let ensemble = Ensemble::start_with(3, &settings).await?;
    let member = ensemble.member(ensemble.leader().await?);
    // The child node keeps the directory from being deleted for being empty.
    let child = format!("{WRAPPING}/config");
    member.create_node(WRAPPING, b"").await?;
    member.create_node(&child, b"").await?;
    for member in 0..ensemble.len() {
        wait_until(CATCH_UP, "a member to catch up", async || {
            ensemble.member(member).children(WRAPPING).await.is_ok_and(|names| !names.is_empty())
        })
        .await?;
    }
    for member in 0..ensemble.len() {
        ensemble.member(member).kill()?;
    }
    for member in 0..ensemble.len() {
        ensemble.member(member).set_child_counter(&child, i32::MAX - LEFT)?;
        ensemble.member(member).start_again()?;
    }
    ensemble.wait_until_serving().await?;
    Ok(ensemble)
}
