//! Reads and creates the ensemble id, which is part of every fencing token.
//!
//! The id is stored at the root, and [`chroot_id`] keeps a copy below the chroot. A service uses the
//! copy if the root's id becomes unreadable, is deleted, or is replaced by another tenant's. The copy
//! is never written back, because an operator deletes the root's id on purpose after a restore.

pub(crate) mod chroot_id;

use uuid::Uuid;
use zookeeper_client as zk;

use self::chroot_id::ChrootId;
use crate::{
    error::Error,
    store::zookeeper::{
        acl::{NodeAcl, grants_anyone},
        config::Config,
        errors::{is_lasting_refusal, parent, request_failed},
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

/// The ensemble id, and the absolute path of the node that stores it.
#[derive(Clone, Debug)]
pub(crate) struct IdNode {
    pub(crate) ensemble: Ensemble,
    pub(crate) node: String,
    /// The other id, if there is one both at the root and under the chroot. The tokens of both ids
    /// are transaction ids of the same servers, so they are comparable.
    pub(crate) alias: Option<Ensemble>,
    /// `node` is below the chroot, and has an id that was first stored at the root.
    pub(crate) is_copy: bool,
}

/// Reads the ensemble id, and creates it if it is missing. A lost reply fails the whole function,
/// and the caller then tries to open a session again.
pub(crate) async fn read(root: &zk::Client, config: &Config, acl: &NodeAcl) -> Result<IdNode, Error> {
    let node = chroot_id::node(config);
    let unusable = |error| failed(config, &node, error);

    let mut own = ChrootId::read(root, config).await.map_err(unusable)?;
    if let ChrootId::Foreign { children } = &own {
        let deleted = chroot_id::delete(root, &node, children).await;
        deleted.map_err(|error| request_failed(config, "DELETE", &node, error))?;
    }
    if !matches!(own, ChrootId::Present { .. }) {
        create_missing(root, config, acl).await?;
        // Another process may have stored a different id first, and all processes must choose alike.
        own = ChrootId::read(root, config).await.map_err(unusable)?;
    }

    let chosen = choose(root, config, &own).await?;
    let id_node = chosen.ok_or_else(|| config.unavailable(Some(zk::Error::NoNode)))?;
    if id_node.node != NODE {
        chroot_id::pin(root, &node).await.map_err(unusable)?;
    }

    Ok(id_node)
}

/// Returns the id that a service with this address uses, or `None` if it has yet to be created.
pub(crate) async fn find(root: &zk::Client, config: &Config) -> Result<Option<IdNode>, Error> {
    let own = ChrootId::read(root, config).await;
    choose(root, config, &own.map_err(|error| failed(config, &chroot_id::node(config), error))?).await
}

/// Chooses between the id at the root and the one below the chroot, without changing any node.
async fn choose(root: &zk::Client, config: &Config, state: &ChrootId) -> Result<Option<IdNode>, Error> {
    let node = chroot_id::node(config);
    let (shared, own) = tokio::join!(get(root, NODE), get(root, &node));
    // A lost reply must not pass for a missing or different id.
    if let Some(error) = [&shared, &own]
        .into_iter()
        .filter_map(|id| id.as_ref().err())
        .find(|error| !is_lasting_refusal(error))
    {
        return Err(config.unavailable(Some(error.clone())));
    }

    let own = if matches!(state, ChrootId::Foreign { .. }) { Err(zk::Error::NoNode) } else { own };
    let is_pinned = matches!(state, ChrootId::Present { is_pinned: true, .. });
    let is_copy = matches!(state, ChrootId::Present { is_copy: true, .. });
    // Even a pinned copy yields to its original, because the sweep sees only the session markers at the root.
    let has_precedence = own.is_ok() && if is_copy { own != shared } else { is_pinned };
    let uses_own = has_precedence || matches!(shared, Err(zk::Error::NoNode | zk::Error::NoAuth));

    let (node, id, other) = if uses_own { (node, own, shared) } else { (NODE.to_owned(), shared, own) };
    match id {
        Ok(ensemble) => {
            let alias = other.ok().filter(|other| *other != ensemble);
            Ok(Some(IdNode { ensemble, node, alias, is_copy: uses_own && is_copy }))
        }
        Err(zk::Error::NoNode) => Ok(None),
        Err(error) => Err(failed(config, &node, error)),
    }
}

/// Creates the id at the root if necessary, and copies it below the chroot. If the root is not
/// accessible, the chroot gets an id of its own.
async fn create_missing(root: &zk::Client, config: &Config, acl: &NodeAcl) -> Result<(), Error> {
    let node = chroot_id::node(config);
    let created = match read_at(root, acl, NODE).await {
        Ok(ensemble) => chroot_id::create_copy(root, config, acl, ensemble).await,
        Err(zk::Error::NoAuth) if node != NODE => read_at(root, acl, &node).await.map(drop),
        Err(error) => return Err(failed(config, NODE, error)),
    };
    created.map_err(|error| failed(config, &node, error))
}

pub(super) async fn get(root: &zk::Client, node: &str) -> Result<Ensemble, zk::Error> {
    let (data, _) = root.get_data(node).await?;
    let id = std::str::from_utf8(&data).ok().and_then(|text| Uuid::try_parse(text.trim()).ok());
    id.map(Ensemble::new).ok_or(zk::Error::BadArguments(&"not an id"))
}

async fn read_at(root: &zk::Client, acl: &NodeAcl, node: &str) -> Result<Ensemble, zk::Error> {
    // Try twice, because another client may create the node between our read and our create.
    for _ in 0..2 {
        match get(root, node).await {
            Err(zk::Error::NoNode) => {}
            read => return read,
        }
        match create(root, acl, node, Ensemble::new(Uuid::new_v4())).await {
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
        zk::Error::NoAuth => Error::refused(
            None,
            format!(
                "the ensemble id in node \"{node}\" can neither be read nor created; check whether the \
                 login is wrong or outdated. Otherwise grant CREATE on \"/\" and READ on \"{NODE}\", or \
                 create that node once with a UUID as its data"
            ),
        ),
        zk::Error::BadArguments(_) => Error::backend(
            None,
            format!(
                "node \"{node}\" does not contain a valid ensemble id; delete the node if no other \
                 application uses it"
            ),
        ),
        error => request_failed(config, "CREATE", node, error),
    }
}

/// Recreates the id node and its copy if they were deleted. Our session is still alive, so the
/// ensemble is still the same one.
pub(crate) async fn restore(
    root: &zk::Client,
    config: &Config,
    acl: &NodeAcl,
    id_node: &IdNode,
) -> Result<(), zk::Error> {
    if id_node.node == NODE || id_node.is_copy {
        chroot_id::create_copy(root, config, acl, id_node.ensemble).await?;
    }
    match create(root, acl, &id_node.node, id_node.ensemble).await {
        Ok(()) | Err(zk::Error::NodeExists) => Ok(()),
        Err(error) => Err(error),
    }
}

async fn create(root: &zk::Client, acl: &NodeAcl, node: &str, ensemble: Ensemble) -> Result<(), zk::Error> {
    let acl = acl_of(acl, &parent_acl(root, node).await?);
    root.create(node, &data_of(ensemble), &zk::CreateMode::Persistent.with_acls(acl.acls())).await.map(drop)
}

/// Returns the ACL of a new id node. Every client must be able to read the id. If every client may
/// create nodes beside it, they may also create their session markers in it, which the sweep needs.
fn acl_of(acl: &NodeAcl, parent_acl: &[zk::Acl]) -> NodeAcl {
    if grants_anyone(parent_acl, zk::Permission::CREATE) {
        acl.with_anyone(zk::Permission::READ | zk::Permission::CREATE)
    } else {
        acl.with_anyone(zk::Permission::READ)
    }
}

/// Returns the ACL of the node above `node`, or no entries if the server refuses to show it.
async fn parent_acl(root: &zk::Client, node: &str) -> Result<Vec<zk::Acl>, zk::Error> {
    match root.get_acl(parent(node)).await {
        Ok((entries, _)) => Ok(entries),
        Err(error) if is_lasting_refusal(&error) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

fn data_of(ensemble: Ensemble) -> Vec<u8> {
    Uuid::from_bytes(ensemble.to_bytes()).to_string().into_bytes()
}
