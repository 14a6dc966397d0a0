//! Creates the missing directories above a lock.

use std::sync::Arc;

use zookeeper_client as zk;

use super::exists;
use crate::{
    path::LockPath,
    store::zookeeper::{
        errors::{AttemptError, parent, refused},
        session::{Session, ensemble},
    },
};

/// Creates the ancestors of `node` as containers, which the server removes once they are empty.
/// Cancel-safe.
pub(crate) async fn make(session: &Arc<Session>, path: &LockPath, node: &str) -> Result<(), AttemptError> {
    make_directory(session, path, parent(node)).await
}

/// Creates `directory` and any missing ancestors.
pub(crate) async fn make_directory(
    session: &Arc<Session>,
    path: &LockPath,
    directory: &str,
) -> Result<(), AttemptError> {
    let config = &session.config;
    let made = session
        .ask(|client| async move {
            let result = make_below_chroot(&client, directory, session.acl.acls()).await;
            if result != Err(zk::Error::NoNode) || config.address.chroot().is_empty() {
                return result;
            }

            // The chroot was deleted. The node that stores the ensemble's id may have been deleted
            // with it, so recreate both.
            let root = (*client).clone().chroot("/").map_err(|_| zk::Error::NoNode)?;
            root.mkdir(config.address.chroot(), &zk::CreateMode::Persistent.with_acls(session.acl.acls()))
                .await?;
            ensemble::restore(&root, config, &session.acl, &session.id_node).await?;
            make_below_chroot(&client, directory, session.acl.acls()).await
        })
        .await?;

    match made {
        // `NoNode` means that an ancestor was deleted again in the meantime. The caller retries.
        Ok(()) | Err(zk::Error::NoNode) => Ok(()),
        Err(error) => {
            let above = session.full(directory);
            Err(refused(Some(path), "CREATE", parent(above.trim_end_matches('/')), error).into())
        }
    }
}

async fn make_below_chroot(
    client: &zk::Client,
    directory: &str,
    acls: zk::Acls<'_>,
) -> Result<(), zk::Error> {
    if directory == "/" {
        // This is the chroot itself. It must be persistent, so only check that it exists.
        return if exists::stands(client, directory).await? { Ok(()) } else { Err(zk::Error::NoNode) };
    }

    let containers = zk::CreateMode::Container.with_acls(acls);
    let child = format!("{directory}/_c_first");
    // The paths to create, from `directory` upwards.
    let mut missing = vec![directory];

    loop {
        let mut writer = client.new_multi_writer();
        for path in missing.iter().rev() {
            writer.add_create(path, b"", &containers)?;
        }

        // Create and delete a dummy child. The server never removes a container that has had no
        // child, and our caller may be cancelled before it creates one.
        writer.add_create(&child, b"", &zk::CreateMode::Persistent.with_acls(acls))?;
        writer.add_delete(&child, None)?;

        match writer.commit().await.map_err(zk::Error::from) {
            Err(zk::Error::NoNode) => match missing.last().and_then(|path| path.rsplit_once('/')) {
                Some(("", _)) | None => return Err(zk::Error::NoNode),
                Some((above, _)) => missing.push(above),
            },
            // Another client created this ancestor first, so create only the paths below it.
            Err(zk::Error::NodeExists) if missing.len() > 1 => {
                missing.pop();
            }
            Err(zk::Error::NodeExists) => return Ok(()),
            made => return made.map(drop),
        }
    }
}
