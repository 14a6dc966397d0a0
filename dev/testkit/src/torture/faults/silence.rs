//! Silences one ZooKeeper follower, and counts the locks that are lost although the other two servers
//! form a quorum.
//!
//! The holders of the run keep each lock for less than a lease, so this fault has holders of its own.
//! A loss is counted in the summary and is not a violation, because a busy machine can cause one.

use zklock::Locks;

use crate::ensemble::Ensemble;
use crate::error::Error;
use crate::torture::history::{Excuse, Reach};
use crate::torture::random::Random;
use crate::torture::record::Record;
use crate::torture::store::SESSION;

/// The number of sessions that hold a lock. About a third of them use the silent server.
const HOLDERS: usize = 12;

pub(super) async fn inject(ensemble: &Ensemble, random: &mut Random, record: &Record) -> Result<(), Error> {
    ensemble.wait_until_serving().await?;
    let (mut sessions, mut guards) = (Vec::new(), Vec::new());
    for number in 0..HOLDERS {
        let Ok(locks) = Locks::builder(&ensemble.url()).session_timeout(SESSION).connect().await else {
            break;
        };
        guards.extend(locks.mutex(format!("/bystanders/{number}")).timeout(None).acquire().await);
        sessions.push(locks);
    }
    // A lease is shortest just before a write heartbeat, so vary the time since the last write.
    tokio::time::sleep(std::time::Duration::from_millis(random.between(0, 1_500))).await;
    guards.retain(zklock::Guard::is_held);
    let member = (ensemble.leader().await? + 1 + random.index(2)) % ensemble.len();
    let window = record.begin(&format!("SilentFollower {{ member: {member} }}"), Excuse::None, Reach::LOCKS);
    ensemble.member(member).pause()?;
    // Every lease that is not renewed ends within this time.
    tokio::time::sleep(SESSION).await;
    record.note("locks held while a server was silent", guards.len());
    guards.retain(|guard| !guard.is_held());
    record.note("locks lost while a quorum was reachable", guards.len());
    ensemble.member(member).resume()?;
    drop(guards);
    for locks in sessions {
        locks.close().await;
    }
    ensemble.wait_until_serving().await?;
    record.end(window, SESSION);
    Ok(())
}
