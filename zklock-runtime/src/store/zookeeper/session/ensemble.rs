//! Reads and creates the ensemble id, which is part of every fencing token.

use uuid::Uuid;
use zookeeper_client as zk;

use crate::{
    error::Error,
    store::zookeeper::{
        config::Config,
        errors::{is_lasting_refusal, refused},
        nodes::exists,
    },
    token::Ensemble,
};

/// The node that stores the ensemble id. The first client writes it, and it never changes. Wiping
/// the servers' data removes the node, so the ensemble gets a new id, and old fence rows are not
/// compared with tokens that restart from zero.
///
/// The node is at the root because one lock can be reached through several chroots, and its tokens
/// must be comparable through all of them. If the root is not accessible, the node is placed under
/// the chroot instead. All services that share a database must then use the same chroot.
///
/// No segment of a lock path may start with `_c_`, so this node cannot collide with a lock.
pub(crate) const NODE: &str = "/_c_zklock_ensemble";

/// A child of the id node under a chroot. It records that services use that id, so that they keep it
/// when another tenant creates an id at the root. Releases up to 0.1.3 switch to the root's id, so an
/// id node without this child may be a leftover.
const PINNED: &str = "pinned";

/// The ensemble id, and the absolute path of the node that stores it.
#[derive(Clone, Debug)]
pub(crate) struct IdNode {
    pub(crate) ensemble: Ensemble,
    pub(crate) node: String,
    /// The other id, if there is one both at the root and under the chroot. The tokens of both ids
    /// are transaction ids of the same servers, so they are comparable.
    pub(crate) alias: Option<Ensemble>,
}

/// Reads the ensemble id, and creates it if it is missing. A lost reply fails the whole function,
/// and the caller then tries to open a session again.
pub(crate) async fn read(root: &zk::Client, config: &Config) -> Result<IdNode, Error> {
    let id_node = match find(root, config).await? {
        Some(found) => found,
        None => create_first(root, config).await?,
    };
    if id_node.node != NODE {
        let options = zk::CreateMode::Persistent.with_acls(zk::Acls::anyone_read());
        // A refusal means that the child exists, or that the id node does not allow children.
        if let Err(error) = root.create(&format!("{}/{PINNED}", id_node.node), b"", &options).await
            && !is_lasting_refusal(&error)
        {
            return Err(config.unavailable(Some(error)));
        }
    }
    Ok(id_node)
}

/// Returns the id that a service with this address uses, or `None` if it has yet to be created.
pub(crate) async fn find(root: &zk::Client, config: &Config) -> Result<Option<IdNode>, Error> {
    let node = format!("{}{NODE}", config.address.chroot());
    let (shared, own) = tokio::join!(get(root, NODE), get(root, &node));
    let is_pinned = match &own {
        Ok(_) if node != NODE => exists::stands(root, &format!("{node}/{PINNED}")).await,
        Err(error) if !is_lasting_refusal(error) => Err(error.clone()),
        Ok(_) | Err(_) => Ok(false),
    };
    let uses_own = is_pinned.map_err(|error| failed(config, &node, error))?
        || matches!(shared, Err(zk::Error::NoNode | zk::Error::NoAuth));
    let (node, id, other) = if uses_own { (node, own, shared) } else { (NODE.to_owned(), shared, own) };
    match id {
        Ok(ensemble) => {
            Ok(Some(IdNode { ensemble, node, alias: other.ok().filter(|other| *other != ensemble) }))
        }
        Err(zk::Error::NoNode) => Ok(None),
        Err(error) => Err(failed(config, &node, error)),
    }
}

/// Creates the id at the root, or under the chroot if that is not permitted.
async fn create_first(root: &zk::Client, config: &Config) -> Result<IdNode, Error> {
    let chroot = config.address.chroot();
    let mut node = NODE.to_owned();
    let mut read = read_at(root, config, &node).await;
    if read == Err(zk::Error::NoAuth) && !chroot.is_empty() {
        node = format!("{chroot}{NODE}");
        read = read_at(root, config, &node).await;
    }
    match read {
        Ok(ensemble) => Ok(IdNode { ensemble, node, alias: None }),
        Err(error) => Err(failed(config, &node, error)),
    }
}

async fn get(root: &zk::Client, node: &str) -> Result<Ensemble, zk::Error> {
    let (data, _) = root.get_data(node).await?;
    let id = std::str::from_utf8(&data).ok().and_then(|text| Uuid::try_parse(text.trim()).ok());
    id.map(Ensemble::new).ok_or(zk::Error::BadArguments(&"not an id"))
}

async fn read_at(root: &zk::Client, config: &Config, node: &str) -> Result<Ensemble, zk::Error> {
    // Try twice, because another client may create the node between our read and our create.
    for _ in 0..2 {
        match get(root, node).await {
            Err(zk::Error::NoNode) => {}
            read => return read,
        }
        match create(root, config, node, Ensemble::new(Uuid::new_v4())).await {
            Ok(()) | Err(zk::Error::NodeExists) => {}
            Err(error) => return Err(error),
        }
    }
    // The node exists but we cannot see it, so this follower lags behind the leader.
    root.sync(node).await?;
    Err(zk::Error::ConnectionLoss)
}

fn failed(config: &Config, node: &str, error: zk::Error) -> Error {
    match error {
        zk::Error::NoAuth => Error::Refused {
            path: None,
            reason: format!(
                "the ensemble id in node \"{node}\" can neither be read nor created; grant CREATE on \"/\" \
                 and READ on \"{NODE}\", or create that node once with a UUID as its data"
            ),
        },
        zk::Error::BadArguments(_) => Error::backend(
            None,
            format!(
                "node \"{node}\" does not contain a valid ensemble id; delete the node if no other \
                 application uses it"
            ),
        ),
        error if is_lasting_refusal(&error) => refused(None, "CREATE", node, error),
        error => config.unavailable(Some(error)),
    }
}

/// Recreates the id node if it was deleted. Our session is still alive, so the ensemble is still
/// the same one.
pub(crate) async fn restore(root: &zk::Client, config: &Config, id_node: &IdNode) -> Result<(), zk::Error> {
    match create(root, config, &id_node.node, id_node.ensemble).await {
        Ok(()) | Err(zk::Error::NodeExists) => Ok(()),
        Err(error) => Err(error),
    }
}

async fn create(root: &zk::Client, config: &Config, node: &str, ensemble: Ensemble) -> Result<(), zk::Error> {
    let mut acls = config.acl.acls().to_vec();
    // Every client must be able to read the id, even without credentials.
    acls.push(zk::Acl::new(zk::Permission::READ, zk::AuthId::anyone()));
    let options = zk::CreateMode::Persistent.with_acls(zk::Acls::new(&acls));
    let id = Uuid::from_bytes(ensemble.to_bytes()).to_string();
    root.create(node, id.as_bytes(), &options).await.map(drop)
}
