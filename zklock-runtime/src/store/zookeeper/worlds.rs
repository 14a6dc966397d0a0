//! Whether all servers of an address are one ensemble.
//!
//! Two standalone servers keep locks of their own: who is connected to the one would hold what somebody holds on the other. So each
//! server of the address is asked once for the id of its ensemble. One that does not answer is asked again until it does.

use std::{future::pending, sync::Arc, time::Duration};

use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use uuid::Uuid;
use zookeeper_client as zk;

use super::{
    answer::{Kind, kind},
    ensemble, reach,
    session::Session,
};
use crate::{background::clock::Tick, error::Error, token::Ensemble};

/// Between two questions to a server that does not answer.
const PAUSE: Duration = Duration::from_secs(2);

/// Asks all servers, before the session is used. One that is silent is waited for until the client library gives it up, and no
/// longer than half of the time until `until`.
pub(super) async fn first_look(session: &Arc<Session>, until: Tick) -> Result<(), Error> {
    timeout(until.remaining() / 2, compare(session)).await.unwrap_or(Ok(()))
}

/// Resolves when a server that did not answer before belongs to another ensemble. Never, if there is none.
pub(super) async fn differ(session: &Arc<Session>) -> Error {
    while !unknown(session).await.is_empty() {
        if let Err(error) = compare(session).await {
            return error;
        }
        sleep(PAUSE).await;
    }
    pending().await
}

async fn compare(session: &Arc<Session>) -> Result<(), Error> {
    let mut asked = JoinSet::new();
    for server in unknown(session).await {
        let session = session.clone();
        asked.spawn(async move { (is_ours(&session, &server).await, server) });
    }
    while let Some(answer) = asked.join_next().await {
        let Ok((Some(is_ours), server)) = answer else { continue };
        if !is_ours {
            return Err(Error::Config {
                reason: format!(
                    "server {server} keeps locks of its own, apart from the others of {}: two could hold one lock; name the \
                     servers of one ensemble only",
                    session.config.address.servers()
                ),
            });
        }
        session.config.known.servers(session.home.ensemble, |known| known.push(server));
    }
    Ok(())
}

/// The servers that have not told their ensemble yet. With a single one there is nothing to compare.
async fn unknown(session: &Session) -> Vec<String> {
    let mut servers = reach::servers(&session.config.address).await;
    if servers.len() == 1 {
        return Vec::new();
    }
    session
        .config
        .known
        .servers(session.home.ensemble, |known| servers.retain(|server| !known.contains(server)));
    servers
}

/// Whether `server` has the id of our ensemble, or does not let us read it. Nothing, if that cannot be told now.
async fn is_ours(session: &Session, server: &str) -> Option<bool> {
    let home = &session.home;
    let theirs =
        reach::connect(&session.config, &session.tasks, &Arc::default(), &[server.to_owned()]).await.ok()?;
    match id(&theirs, &home.node).await {
        Ok(id) if id == Some(home.ensemble) => return Some(true),
        Ok(_) | Err(zk::Error::NoNode) => {}
        Err(error) if kind(&error) == Kind::Refusal => return Some(true),
        Err(_) => return None,
    }
    // Our own may have been deleted, or wiped with all the rest. Only two ids that stand at the same time are two ensembles.
    let ours = (*session.client().ok()?).clone().chroot("/").ok()?;
    // Where we may not write it, it either stands or not.
    let _ = ensemble::restore(&ours, &session.config, home).await;
    let id_there = id(&theirs, &home.node).await;
    let stands = id(&ours, &home.node).await == Ok(Some(home.ensemble));
    match id_there {
        Ok(id) if id == Some(home.ensemble) => Some(true),
        Ok(_) | Err(zk::Error::NoNode) => stands.then_some(false),
        Err(_) => None,
    }
}

/// As the leader knows it: a follower may lag behind.
async fn id(root: &zk::Client, node: &str) -> Result<Option<Ensemble>, zk::Error> {
    root.sync(node).await?;
    let (data, _) = root.get_data(node).await?;
    Ok(std::str::from_utf8(&data).ok().and_then(|text| Uuid::try_parse(text.trim()).ok()).map(Ensemble::new))
}
