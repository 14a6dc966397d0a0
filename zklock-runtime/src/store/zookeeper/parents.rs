use std::sync::Arc;

use zookeeper_client as zk;

use super::{
    answer::{Setback, refused},
    ensemble, exists,
    session::Session,
};
use crate::path::LockPath;

/// Creates the nodes above `node`, as containers: the server takes them away when nothing is below them any more.
/// Cancel-safe.
pub(super) async fn make(session: &Arc<Session>, path: &LockPath, node: &str) -> Result<(), Setback> {
    let parent = match node.rsplit_once('/') {
        Some(("", _)) | None => "/",
        Some((parent, _)) => parent,
    };
    make_directory(session, path, parent).await
}

/// Creates `directory` and what is missing above it.
pub(super) async fn make_directory(
    session: &Arc<Session>,
    path: &LockPath,
    directory: &str,
) -> Result<(), Setback> {
    let config = &session.config;
    let made = session
        .ask(|client| async move {
            let result = make_below_chroot(&client, directory, config.acl.acls()).await;
            if result != Err(zk::Error::NoNode) || config.address.chroot().is_empty() {
                return result;
            }
            // Somebody deleted the chroot, and maybe the id of the ensemble with it.
            let root = (*client).clone().chroot("/").map_err(|_| zk::Error::NoNode)?;
            root.mkdir(config.address.chroot(), &zk::CreateMode::Persistent.with_acls(config.acl.acls()))
                .await?;
            ensemble::restore(&root, config, &session.home).await?;
            make_below_chroot(&client, directory, config.acl.acls()).await
        })
        .await?;
    match made {
        // Deleted again already: whoever asks tries again.
        Ok(()) | Err(zk::Error::NoNode) => Ok(()),
        Err(error) => {
            let above = format!("{}{directory}", config.address.chroot());
            let above = match above.trim_end_matches('/').rsplit_once('/') {
                Some(("", _)) | None => "/",
                Some((above, _)) => above,
            };
            Err(refused(Some(path), "CREATE", above, error).into())
        }
    }
}

async fn make_below_chroot(
    client: &zk::Client,
    directory: &str,
    acls: zk::Acls<'_>,
) -> Result<(), zk::Error> {
    if directory == "/" {
        // The chroot itself: only to be looked for.
        return if exists::stands(client, directory).await? { Ok(()) } else { Err(zk::Error::NoNode) };
    }
    let containers = zk::CreateMode::Container.with_acls(acls);
    let child = format!("{directory}/_c_first");
    // From `directory` upwards.
    let mut missing = vec![directory];
    loop {
        let mut writer = client.new_multi_writer();
        for path in missing.iter().rev() {
            writer.add_create(path, b"", &containers)?;
        }
        // Whoever wants it may be gone by now, and the server sweeps no container that never had a child.
        writer.add_create(&child, b"", &zk::CreateMode::Persistent.with_acls(acls))?;
        writer.add_delete(&child, None)?;
        match writer.commit().await.map_err(zk::Error::from) {
            Err(zk::Error::NoNode) => match missing.last().and_then(|path| path.rsplit_once('/')) {
                Some(("", _)) | None => return Err(zk::Error::NoNode),
                Some((above, _)) => missing.push(above),
            },
            // Somebody else makes them too.
            Err(zk::Error::NodeExists) if missing.len() > 1 => {
                missing.pop();
            }
            Err(zk::Error::NodeExists) => return Ok(()),
            made => return made.map(drop),
        }
    }
}
