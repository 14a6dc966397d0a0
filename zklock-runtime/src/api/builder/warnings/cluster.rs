//! Warns if the locks are in another store, and the pool leads to a MySQL cluster with several writers.

use std::time::Duration;

use sqlx::{ConnectOptions as _, Connection as _, MySql};
use tokio::task::JoinHandle;

use crate::{
    background::thread::Background, boxed::boxed, handle::locks::Locks, observe::log,
    store::mysql::cluster_settings, transaction::Databases,
};

/// How long `connect` waits for the check, which then continues in the background.
const WAIT: Duration = Duration::from_millis(500);

const TIME_LIMIT: Duration = Duration::from_secs(30);

/// Starts the check and waits briefly for it, so that its connection does not compete with the first calls.
pub(crate) async fn check(locks: &Locks, url: &str) {
    let Some(check) = start_check(locks.databases(), url, locks.background()) else { return };
    tokio::select! {
        _ = check => {}
        () = locks.background().sleep_until(locks.clock().now() + WAIT) => {}
    }
}

/// Starts the check on a connection of its own, because the pool may be lazy or full. Errors are ignored.
pub(crate) fn start_check(
    databases: &Databases,
    url: &str,
    background: &Background,
) -> Option<JoinHandle<()>> {
    // A lock store in MySQL checks its server itself. The `url` of `Locks::database` is empty.
    if url.is_empty() || url.starts_with("mysql") || url.starts_with("mariadb") {
        return None;
    }
    let options = databases.pool::<MySql>()?.connect_options();
    let check = async move {
        let mut connection = options.connect().await?;
        for sign in cluster_settings(&mut connection).await {
            log!(warn: server = options.get_host(), sign, "the pool's server belongs to a cluster that can have \
                several writers. A holder on one node may not see the previous holder's commit on another; \
                connect all services to the same node");
        }
        connection.close().await
    };
    Some(background.handle().spawn(boxed(async { drop(tokio::time::timeout(TIME_LIMIT, check).await) })))
}
