//! Faults that simulate an operator's actions on a live ZooKeeper ensemble.

use std::time::Duration;

use zklock::Locks;
use zklock::sqlx::PgPool;

use crate::ensemble::Ensemble;
use crate::error::Error;
use crate::torture::history::{Excuse, Reach, Violation};
use crate::torture::log::now;
use crate::torture::paths::CROWDED;
use crate::torture::record::Record;
use crate::torture::store::SESSION;
use crate::torture::store::contender::identity;
use crate::zookeeper::ZooKeeper;

/// Expires the session of one holder or waiter of the lock at `path`.
pub(super) async fn expire(
    ensemble: &Ensemble,
    (path, fair): (&str, bool),
    contender: usize,
    record: &Record,
) -> Result<(), Error> {
    let server = ensemble.member(ensemble.leader().await?);
    let node = if fair {
        let names = queue(server, path).await?;
        let Some(name) = names.get(contender % names.len().max(1)) else { return Ok(()) };
        format!("{path}/{name}")
    } else {
        path.to_owned()
    };
    let Some(found) = server.node(&node).await?.filter(|node| node.ephemeral_owner != 0) else {
        return Ok(());
    };
    let owner = identity(&found.data);
    let (excuse, reach) = (Excuse::Expired(owner.clone()), Reach::process(&owner));
    let window = record.begin(&format!("Expire {{ process: {owner} }}"), excuse, reach);
    // Ignore errors, because the session may have ended by itself in the meantime.
    let _ = server.expire_session(found.ephemeral_owner).await;
    // The process notices the expiry when it reconnects, or at the latest after one session
    // timeout.
    record.end(window, SESSION);
    Ok(())
}

/// Deletes a waiter's node from a queue. Only that waiter may be affected, and it must join the
/// queue again.
///
/// Promise G1 assumes that a holder's node is not deleted from outside. It assumes the same for a
/// waiter to which the holder can hand the lock in memory. This function therefore picks a waiter
/// whose predecessor belongs to another session, and deletes it in a transaction that also checks
/// that the predecessor still exists. All promises must hold during this fault.
pub(super) async fn delete_waiter(
    ensemble: &Ensemble,
    contender: usize,
    record: &Record,
) -> Result<(), Error> {
    /// The position of the first waiter. Position 0 is the holder.
    const FIRST: usize = 1;
    const TIME_LIMIT: Duration = Duration::from_secs(2);

    let (path, _) = CROWDED;
    let server = ensemble.member(ensemble.leader().await?);
    let start = tokio::time::Instant::now();
    // The queue does not always contain a suitable waiter, so retry for a while.
    while start.elapsed() < TIME_LIMIT {
        let names = queue(server, path).await?;
        let waiters = names.len().saturating_sub(FIRST);
        if waiters > 0 {
            let position = FIRST + contender % waiters;
            let node = |position: usize| format!("{path}/{}", names[position]);
            let (before, waiter) =
                (server.node(&node(position - 1)).await?, server.node(&node(position)).await?);
            if let (Some(before), Some(waiter)) = (before, waiter)
                && before.ephemeral_owner != waiter.ephemeral_owner
            {
                let fault = format!("DeleteWaiter {{ process: {} }}", identity(&waiter.data));
                let begin = now();
                if server.delete_node_while(&node(position), &node(position - 1)).await? {
                    let ago = Duration::from_nanos(now() - begin);
                    record.add_past_fault(&fault, ago, Duration::ZERO, Reach::NOTHING);
                    return Ok(());
                }
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// Deletes all data of the ensemble, and then recovers as an operator must.
///
/// The servers stay down for longer than the session timeout, so that all old holders have given up
/// before new locks are granted. The fence rows of the old ensemble must then be adopted before
/// transactions can write again.
pub(super) async fn wipe(ensemble: &Ensemble, database: &str, record: &Record) -> Result<(), Error> {
    let window = record.begin("Wipe", Excuse::None, Reach::ENSEMBLE);
    for member in 0..ensemble.len() {
        ensemble.member(member).kill()?;
    }
    tokio::time::sleep(SESSION).await;
    ensemble.wipe().await?;
    adopt_fence(&ensemble.url(), database, record).await;
    record.end(window, SESSION);
    Ok(())
}

/// Makes the lock store at the URL `store` adopt the fence rows in `database`.
pub(super) async fn adopt_fence(store: &str, database: &str, record: &Record) {
    /// The time limit is generous, because database faults may continue.
    const TIME_LIMIT: Duration = Duration::from_mins(1);

    match tokio::time::timeout(TIME_LIMIT, adopt(store, database)).await {
        Ok(Ok(adopted)) => record.note("rows adopted after a wipe", adopted),
        Ok(Err(error)) => record.violation(Violation::Unexpected { op: "adopting".into(), error }),
        Err(_) => record.violation(Violation::NoProgress {
            what: format!("fence rows could not be adopted within {TIME_LIMIT:?}"),
        }),
    }
}

async fn adopt(store: &str, database: &str) -> Result<usize, String> {
    let pool = PgPool::connect_lazy(database).map_err(|error| error.to_string())?;
    loop {
        let adopted = async {
            let locks = Locks::builder(store).identity("operator").connect().await?;
            let adopted = locks.adopt_fence(&pool, None).await;
            locks.close().await;
            adopted
        };
        match adopted.await {
            Ok(rows) => return Ok(usize::try_from(rows).unwrap_or(usize::MAX)),
            Err(
                zklock::Error::Unavailable { .. }
                | zklock::Error::Backend { .. }
                | zklock::Error::FenceTable { .. },
            ) => {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            Err(error) => return Err(error.to_string()),
        }
    }
}

/// Returns the node names of a fair lock in queue order. The order is only correct while the
/// sequence counter has not overflowed.
async fn queue(server: &ZooKeeper, path: &str) -> Result<Vec<String>, Error> {
    let mut names = server.children(path).await?;
    names.retain(|name| name.contains("-lock-"));
    names.sort_by_key(|name| name.rsplit_once("-lock-").map(|(_, sequence)| sequence.to_owned()));
    Ok(names)
}
