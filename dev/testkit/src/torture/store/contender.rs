//! Queue entries, and the queries that find them and their sessions on ZooKeeper.

use serde_json::Value;

use crate::ensemble::Ensemble;
use crate::error::Error;
use crate::torture::paths::PATHS;

/// The queue entry of a holder or a waiter.
#[derive(Debug)]
pub(crate) struct Contender {
    pub(crate) node: String,
    /// The identity of the process that created the entry, as stored in the entry.
    pub(crate) process: String,
    pub(crate) session: i64,
}

/// Returns the holders and waiters of all lock paths.
pub(crate) async fn contenders(ensemble: &Ensemble) -> Result<Vec<Contender>, Error> {
    let server = ensemble.member(ensemble.leader().await?);
    let mut contenders = Vec::new();
    for (path, fair) in PATHS {
        let mut nodes = vec![path.to_owned()];
        if fair {
            let names = server.children(path).await?;
            nodes = names.iter().map(|name| format!("{path}/{name}")).collect();
        }
        for node in nodes {
            if let Some(found) = server.node(&node).await?.filter(|node| node.ephemeral_owner != 0) {
                // Skip container nodes, which report `i64::MIN` as their owner but belong to no
                // session.
                if fair || found.ephemeral_owner != i64::MIN {
                    let (process, session) = (identity(&found.data), found.ephemeral_owner);
                    contenders.push(Contender { node, process, session });
                }
            }
        }
    }
    Ok(contenders)
}

/// Extracts the identity of the creating process from the data of a node.
pub(crate) fn identity(data: &[u8]) -> String {
    let tag: Value = serde_json::from_slice(data).unwrap_or_default();
    tag["identity"].as_str().unwrap_or_default().to_owned()
}

/// Returns whether a ZooKeeper session is alive. `dump` lists the sessions that own ephemeral
/// nodes, and a zklock session always owns one.
pub(crate) async fn is_alive(ensemble: &Ensemble, session: i64) -> Result<bool, Error> {
    let dump = ensemble.member(ensemble.leader().await?).word("dump").await?;
    Ok(dump.lines().any(|line| line.trim() == format!("{session:#x}:")))
}
