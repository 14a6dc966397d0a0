use std::time::Duration;

use anyhow::Context as _;
use zookeeper_client::{Acls, Client, CreateMode, Error};

/// The session timeout of all contestants. It is long so that a stall of the machine cannot expire
/// a session.
pub(super) const SESSION: Duration = Duration::from_secs(30);

/// Opens a session with the same timeout as zklock's, under the contestant's chroot.
pub(super) async fn connect(address: &str) -> anyhow::Result<Client> {
    let (servers, chroot) = address.split_once('/').context("the address has no chroot")?;
    let client = Client::connector().with_session_timeout(SESSION).connect(servers).await?;
    client.chroot(format!("/{chroot}")).map_err(|_| anyhow::anyhow!("'/{chroot}' is not a valid chroot"))
}

/// Creates the node at `path` and its ancestors, unless they exist.
pub(super) async fn make(client: &Client, path: &str) -> anyhow::Result<()> {
    let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
    for (end, _) in path.match_indices('/').skip(1).chain([(path.len(), "")]) {
        match client.create(&path[..end], b"", &options).await {
            Ok(_) | Err(Error::NodeExists) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
