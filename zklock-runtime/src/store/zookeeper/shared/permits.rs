//! Reads and stores the number of permits of a semaphore.

use std::sync::Arc;

use zookeeper_client as zk;

use crate::{
    error::Error,
    path::LockPath,
    store::zookeeper::{errors::AttemptError, nodes::parents, session::Session},
    typed::library_or_command,
};

/// The name of the persistent child that stores the number of permits, in decimal.
pub(crate) const NODE: &str = "_c_permits";

/// Reads the stored number of permits, if `children` shows that there is one.
pub(crate) async fn stored(
    session: &Session,
    path: &LockPath,
    children: &[String],
) -> Result<Option<u32>, AttemptError> {
    if !children.iter().any(|child| child == NODE) {
        return Ok(None);
    }

    let node = &format!("{path}/{NODE}");
    let answer = session.ask(|client| async move { client.get_data(node).await }).await?;
    let Some((data, _)) = session.found(path, "READ", answer)? else { return Ok(None) };

    let number = String::from_utf8_lossy(&data).parse().map_err(|_| {
        Error::config(format!(
            "node \"{node}\" does not hold a number of permits; {}",
            library_or_command(
                "store one with `set_permits`",
                "delete the node while nobody uses the semaphore"
            )
        ))
    })?;
    Ok(Some(number))
}

/// Stores the number of permits, or removes it for `None`. The node is recreated instead of
/// updated, because waiters watch only the list of children.
pub(crate) async fn store(
    session: &Arc<Session>,
    path: &LockPath,
    permits: Option<u32>,
) -> Result<(), AttemptError> {
    let node = &format!("{path}/{NODE}");
    let mut exists = true;

    loop {
        let stored = session.ask(|client| async move {
            let mut writer = client.new_multi_writer();
            if exists {
                writer.add_delete(node, None)?;
            }
            if let Some(permits) = permits {
                let options = zk::CreateMode::Persistent.with_acls(session.acl.acls());
                writer.add_create(node, permits.to_string().as_bytes(), &options)?;
            }
            Ok(writer.commit().await?)
        });

        match stored.await? {
            Ok(_) => return Ok(()),
            Err(zk::Error::NoNode) if permits.is_none() => return Ok(()),
            Err(zk::Error::NoNode) if exists => exists = false,
            Err(zk::Error::NoNode) => parents::make_directory(session, path, path.as_str()).await?,
            Err(zk::Error::NodeExists) => exists = true,
            Err(error) => return Err(session.refusal(path, "CREATE or DELETE", path.as_str(), error)),
        }
    }
}
