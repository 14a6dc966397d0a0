//! Lists and breaks the locks on ZooKeeper. Each request uses a client of its own, which creates
//! neither the chroot nor any other node.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, UNIX_EPOCH},
};

use tokio::{runtime::Handle, sync::mpsc::UnboundedSender, time::timeout};
use zookeeper_client as zk;

#[cfg(feature = "sqlx")]
use super::{acl::audit, dry_run, session::ensemble};
use super::{
    config::Config,
    errors::{parent, refused},
    job,
    mutex::fair::position,
    nodes::{exists::is_held, tag::Tag},
    session::{connect, io::Io},
    shared::{entries, permits},
};
use crate::{
    boxed::boxed,
    error::Error,
    path::{LockPath, scheduled},
    store::{
        admin::{
            AdminReply, AdminStore, EntryKind, JobPage, LockEntry, LockPage, LockStatus, PathRange,
            count_holders,
        },
        job::parse,
    },
    token::Ensemble,
};

/// The number of reads that are sent before their replies are awaited.
const PIPELINE: usize = 200;

/// A page ends after this many nodes even if few of them were locks. The server removes the empty
/// directories of released locks only about once a minute.
const MAX_VISITS: usize = 10_000;

/// How often breaking an unfair lock is tried while other nodes are created beside it.
const MAX_TRIES: usize = 500;

/// How long a request waits for the server to confirm that its client has disconnected.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct ZooKeeperAdmin(pub(crate) Config);

impl AdminStore for ZooKeeperAdmin {
    fn describe(&self) -> String {
        self.0.address.servers()
    }

    fn list<'a>(&'a self, range: PathRange<'a>) -> AdminReply<'a, LockPage> {
        Box::pin(self.with_tree(move |tree| async move { tree.list(range).await }))
    }

    fn show<'a>(&'a self, path: &'a LockPath) -> AdminReply<'a, LockStatus> {
        let path = path.as_str();
        Box::pin(self.with_tree(move |tree| async move {
            let status = match tree.answer(path, "READ", tree.client.get_children(path).await)? {
                Some((children, stat)) => {
                    let queue = tree.queue(path, &children, &stat, LockStatus::MAX_WAITERS).await?;
                    tree.describe(vec![queue]).await?.pop()
                }
                None => None,
            };
            Ok(status.unwrap_or_else(|| LockStatus::new(path, Vec::new(), 0)))
        }))
    }

    fn job<'a>(&'a self, path: &'a LockPath) -> AdminReply<'a, Option<i64>> {
        Box::pin(self.with_tree(move |tree| async move {
            let node = join(path.as_str(), job::NODE);
            let found = tree.answer(&node, "READ", tree.client.get_data(&node).await)?;
            Ok(found.map(|(data, _)| parse(&data)))
        }))
    }

    fn jobs<'a>(&'a self, prefix: &'a str, pages: UnboundedSender<JobPage>) -> AdminReply<'a, ()> {
        Box::pin(self.with_tree(move |tree| async move { tree.jobs(prefix, &pages).await }))
    }

    fn break_lock<'a>(&'a self, holder: &'a LockEntry) -> AdminReply<'a, bool> {
        Box::pin(self.with_tree(move |tree| async move {
            if holder.owner.is_empty() {
                tree.break_unfair(holder).await
            } else {
                tree.break_queued(holder).await
            }
        }))
    }
}

impl ZooKeeperAdmin {
    /// Returns the ids that the services' fence rows can have. The list is empty if no service has
    /// connected yet.
    #[cfg(feature = "sqlx")]
    pub(crate) async fn ids(&self) -> Result<Vec<Ensemble>, Error> {
        let found =
            self.with_tree(|tree| async move { ensemble::find(&tree.into_root(), &self.0).await }).await?;
        Ok(found.into_iter().flat_map(|found| [Some(found.ensemble), found.alias]).flatten().collect())
    }

    /// Checks that a service could take a lock, without changing any node.
    #[cfg(feature = "sqlx")]
    pub(crate) async fn dry_run(&self) -> Result<Option<Error>, Error> {
        self.with_tree(|tree| async move { dry_run::lock(&tree.into_root(), &self.0).await }).await
    }

    /// Describes how the ACLs below the chroot differ from that of the chroot.
    #[cfg(feature = "sqlx")]
    pub(crate) async fn acl_differences(&self) -> Result<Vec<String>, Error> {
        self.with_tree(|tree| async move { audit::differences(&tree.into_root(), &self.0).await }).await
    }

    /// Connects, runs `request` and disconnects.
    async fn with_tree<'a, T, F>(&'a self, request: impl FnOnce(Tree<'a>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let config = &self.0;
        let io = Io::start(&Handle::current())?;

        let connection = boxed(connect::connect_for_request(config, &io.tasks)).await?;
        let client = zk::Client::clone(&connection);
        let handle = connection.handle.clone();
        drop(connection);

        let result = match boxed(Tree::enter(config, client)).await {
            Ok(tree) => request(tree).await,
            Err(error) => Err(error),
        };

        // The client has been dropped, so the library is closing its session.
        let _ = timeout(CLOSE_TIMEOUT, handle.ended()).await;
        io.end().await;
        result
    }
}

/// The nodes below the chroot.
struct Tree<'a> {
    config: &'a Config,
    client: zk::Client,
}

/// The entries of a lock, before their nodes have been read. In each entry, `owner` is the name of
/// the node in the lock's directory, or is empty for an unfair lock. `number` is the id of the
/// transaction that created the node.
struct Queue {
    path: String,
    entries: Vec<LockEntry>,
    holding: usize,
    /// The number of entries at the front whose nodes should be read.
    wanted: usize,
}

impl<'a> Tree<'a> {
    async fn enter(config: &'a Config, client: zk::Client) -> Result<Self, Error> {
        let chroot = config.address.chroot();
        let no_chroot = || {
            Error::config(format!(
                "the chroot \"{chroot}\" does not exist; use the same address as the service"
            ))
        };
        let client =
            if chroot.is_empty() { client } else { client.chroot(chroot).map_err(|_| no_chroot())? };
        let tree = Self { config, client };
        // A follower may lag behind the leader, so make it catch up first.
        tree.answer("/", "READ", tree.client.sync("/").await)?;
        match tree.client.check_stat("/").await {
            Ok(None) => Err(no_chroot()),
            Ok(Some(_)) | Err(_) => Ok(tree),
        }
    }

    fn into_root(self) -> zk::Client {
        self.client.chroot("/").unwrap_or_else(|client| client)
    }

    /// Lists the locks in `range` by walking the tree in sorted order. A child always sorts after
    /// its parent. So every path that sorts before the lowest unvisited node has already been
    /// found.
    async fn list(&self, range: PathRange<'_>) -> Result<LockPage, Error> {
        let mut pending = BTreeSet::from([parent(range.prefix).to_owned()]);
        let mut found = BTreeMap::<String, Queue>::new();
        let mut visits = 0;
        let mut unreadable = Vec::new();

        while let Some(lowest) = pending.first() {
            let is_full =
                visits >= MAX_VISITS || found.keys().take_while(|path| *path < lowest).count() >= range.limit;
            if is_full && lowest.as_str() > range.from {
                break;
            }

            let nodes: Vec<_> = std::iter::from_fn(|| pending.pop_first()).take(PIPELINE).collect();
            let replies: Vec<_> = nodes.iter().map(|node| self.client.get_children(node)).collect();
            for (node, reply) in nodes.iter().zip(replies) {
                let reply = match reply.await {
                    // The prefix is not a valid node name, so no lock can start with it.
                    Err(zk::Error::BadArguments(_)) => continue,
                    // Another tenant's nodes must not hide the readable locks. If the first node is
                    // unreadable, nothing can be listed, which is an error.
                    Err(zk::Error::NoAuth) if node != parent(range.prefix) => {
                        visits += 1;
                        unreadable.push(node.clone());
                        continue;
                    }
                    reply => self.answer(node, "READ", reply)?,
                };
                let Some((children, stat)) = reply else { continue };
                visits += 1;

                let below = children.iter().map(|child| join(node, child));
                pending.extend(below.filter(|child| leads_into(child, range)));

                if range.contains(node) {
                    let queue = self.queue(node, &children, &stat, 0).await?;
                    if !queue.entries.is_empty() {
                        found.insert(node.clone(), queue);
                    }
                }
            }
        }

        let unread = found.keys().nth(range.limit).into_iter().chain(pending.first()).min().cloned();
        let mut locks = self.describe(found.into_values().take(range.limit).collect()).await?;

        // An ephemeral node without a tag belongs to another program and is not a lock.
        locks
            .retain(|lock| lock.holders.iter().all(|each| !each.owner.is_empty() || each.identity.is_some()));

        let page = LockPage::new(locks, unread, range.limit);
        unreadable.retain(|node| range.contains(node) && page.next.as_ref().is_none_or(|next| node < next));
        unreadable.sort();
        Ok(LockPage { unreadable, ..page })
    }

    /// Finds the records of jobs by walking the nodes whose paths start with `prefix`.
    async fn jobs(&self, prefix: &str, pages: &UnboundedSender<JobPage>) -> Result<(), Error> {
        let mut pending = vec![parent(prefix).to_owned()];
        while !pending.is_empty() {
            let mut page = JobPage::default();
            let mut jobs = Vec::new();

            let nodes = pending.split_off(pending.len().saturating_sub(PIPELINE));
            let replies: Vec<_> = nodes.iter().map(|node| self.client.list_children(node)).collect();
            for (node, reply) in nodes.iter().zip(replies) {
                // `list` explains these two errors.
                let children = match reply.await {
                    Err(zk::Error::BadArguments(_)) => continue,
                    Err(zk::Error::NoAuth) if node != parent(prefix) => {
                        page.unreadable.push(node.clone());
                        continue;
                    }
                    reply => self.answer(node, "READ", reply)?.unwrap_or_default(),
                };

                if node.starts_with(prefix) && children.iter().any(|child| child == job::NODE) {
                    jobs.push((node, join(node, job::NODE)));
                }

                let below = children.iter().map(|child| join(node, child));
                pending.extend(below.filter(|child| child.starts_with(prefix) && may_have_record(child)));
            }

            let replies: Vec<_> = jobs.iter().map(|(_, node)| self.client.get_data(node)).collect();
            for ((path, node), reply) in jobs.iter().zip(replies) {
                match reply.await {
                    Err(zk::Error::NoAuth) => page.unreadable.push(node.clone()),
                    reply => {
                        let found = self.answer(node, "READ", reply)?;
                        page.records.extend(found.map(|(data, _)| ((*path).clone(), parse(&data))));
                    }
                }
            }

            let _ = pages.send(page);
        }

        Ok(())
    }

    /// Derives the queue of a lock from its node. The holders and the first `waiters` waiters are
    /// marked for reading.
    async fn queue(
        &self,
        path: &str,
        children: &[String],
        stat: &zk::Stat,
        waiters: usize,
    ) -> Result<Queue, Error> {
        if is_held(stat) {
            let entry = LockEntry::new(
                format!("node:{:x}", stat.czxid),
                EntryKind::Exclusive,
                stat.czxid,
                String::new(),
            );
            return Ok(Queue { path: path.to_owned(), entries: vec![entry], holding: 1, wanted: 1 });
        }

        let mut contenders = entries::read(children);
        if !position::names_decide(&position::in_order(children)) {
            // The sequence counter has overflowed, so the creating transactions decide the order.
            let mut created = BTreeMap::new();
            for contender in &contenders {
                let node = join(path, &contender.name);
                let stat = self.answer(&node, "READ", self.client.check_stat(&node).await)?.flatten();
                created.insert(contender.uuid, stat.map_or(i64::MAX, |stat| stat.czxid));
            }
            contenders.sort_by_key(|contender| created.get(&contender.uuid).copied());
        }

        let mut stored = None;
        if !contenders.is_empty() && children.iter().any(|child| child == permits::NODE) {
            let node = join(path, permits::NODE);
            let data = self.answer(&node, "READ", self.client.get_data(&node).await)?;
            stored = data.and_then(|(data, _)| String::from_utf8_lossy(&data).parse().ok());
        }

        let holding = count_holders(contenders.iter().map(|each| each.kind.with_permits(stored)));
        let entry =
            |each: entries::Entry| LockEntry::new(each.name.clone(), EntryKind::of(each.kind), 0, each.name);
        let entries = contenders.into_iter().map(entry).collect();
        Ok(Queue { path: path.to_owned(), entries, holding, wanted: holding + waiters })
    }

    /// Reads the identity, the function and the time from the wanted nodes of `queues`.
    async fn describe(&self, mut queues: Vec<Queue>) -> Result<Vec<LockStatus>, Error> {
        let mut wanted = Vec::new();
        for queue in &mut queues {
            for entry in queue.entries.iter_mut().take(queue.wanted) {
                let node =
                    if entry.owner.is_empty() { queue.path.clone() } else { join(&queue.path, &entry.owner) };
                wanted.push((node, entry));
            }
        }

        while !wanted.is_empty() {
            let (nodes, entries): (Vec<_>, Vec<_>) =
                wanted.drain(wanted.len().saturating_sub(PIPELINE)..).unzip();
            let replies: Vec<_> = nodes.iter().map(|node| self.client.get_data(node)).collect();

            for ((node, entry), reply) in nodes.iter().zip(entries).zip(replies) {
                let reply = match reply.await {
                    // Another program created this queue node, with an ACL that does not let us
                    // read it.
                    Err(zk::Error::NoAuth) => continue,
                    reply => self.answer(node, "READ", reply)?,
                };

                // The node of an unfair lock may belong to a later holder by now.
                let is_same = |stat: &zk::Stat| !entry.owner.is_empty() || stat.czxid == entry.number;
                let Some((data, stat)) = reply.filter(|(_, stat)| is_same(stat)) else { continue };

                let tag = Tag::read(&data);
                entry.identity = tag.identity;
                entry.function = tag.function;
                let created = u64::try_from(stat.ctime).ok().map(Duration::from_millis);
                entry.since = created.and_then(|created| UNIX_EPOCH.checked_add(created));
            }
        }

        Ok(queues
            .into_iter()
            .map(|queue| LockStatus::new(&queue.path, queue.entries, queue.holding))
            .collect())
    }

    /// Deletes the queue node of `holder`, and the marker node that shows its kind of lock. Their
    /// names contain a random id, so they cannot belong to a later holder.
    async fn break_queued(&self, holder: &LockEntry) -> Result<bool, Error> {
        let path = holder.path();
        loop {
            let children =
                self.answer(path, "READ", self.client.list_children(path).await)?.unwrap_or_default();
            let Some(entry) = entries::read(&children).into_iter().find(|entry| entry.name == holder.owner)
            else {
                return Ok(false);
            };

            let names: BTreeSet<_> = entry.marker.into_iter().chain([entry.name]).collect();
            let delete = async {
                let mut writer = self.client.new_multi_writer();
                for name in &names {
                    writer.add_delete(&join(path, name), None)?;
                }
                Ok(writer.commit().await?)
            };

            // If a node is missing, the holder has left or has downgraded its lock, so look again.
            if self.answer(path, "DELETE", delete.await)?.is_some() {
                return Ok(true);
            }
        }
    }

    /// Deletes the node of an unfair lock, unless a later holder has created the node again.
    ///
    /// A conditional delete is not enough, because the new node could have the same version.
    /// Instead, the multi request also creates a sequential sibling node, and deletes it under the
    /// name that we expect it to get. If any node has been created in the parent since we read it,
    /// the sibling gets a different name and the whole request fails.
    async fn break_unfair(&self, holder: &LockEntry) -> Result<bool, Error> {
        let path = holder.path();
        let directory = parent(holder.path());
        let probe = join(directory, "_c_break");

        for _ in 0..MAX_TRIES {
            // The server answers in order, so it reads the count before it reads the node.
            let above = self.client.check_stat(directory);
            let node = self.client.check_stat(path);
            let above = self.answer(directory, "READ", above.await)?.flatten();
            let node = self.answer(path, "READ", node.await)?.flatten();
            let (Some(above), Some(_)) = (above, node.filter(|node| node.czxid == holder.number)) else {
                return Ok(false);
            };

            // `cversion` counts creates and deletes, and `num_children` is their difference.
            let created = above.cversion.wrapping_add(above.num_children).cast_unsigned() / 2;
            let delete = async {
                let mut writer = self.client.new_multi_writer();
                let options = zk::CreateMode::PersistentSequential.with_acls(zk::Acls::anyone_all());
                writer.add_create(&probe, &[], &options)?;
                writer.add_delete(&format!("{probe}{created:010}"), None)?;
                writer.add_delete(path, None)?;
                Ok(writer.commit().await?)
            };

            if self.answer(directory, "CREATE or DELETE", delete.await)?.is_some() {
                return Ok(true);
            }
        }

        let why = format!(
            "the lock was not broken. Too many other locks below \"{directory}\" are changing, so zklock \
             cannot delete this holder without the risk of deleting a later one; try again, or stop the \
             holder's process"
        );
        Err(Error::backend(LockPath::new(path).ok(), why))
    }

    /// Converts the reply to a request that needs `right` on `node`. A missing node gives `None`.
    fn answer<T>(&self, node: &str, right: &str, reply: Result<T, zk::Error>) -> Result<Option<T>, Error> {
        match reply {
            Ok(value) => Ok(Some(value)),
            Err(zk::Error::NoNode) => Ok(None),
            Err(
                error @ (zk::Error::ConnectionLoss
                | zk::Error::SessionExpired
                | zk::Error::Throttled
                | zk::Error::UnexpectedError(_)
                | zk::Error::Custom(_)),
            ) => Err(self.config.unavailable(Some(error))),
            Err(error) => {
                Err(refused(None, right, &format!("{}{node}", self.config.address.chroot()), error))
            }
        }
    }
}

/// Returns whether `node` or a node below it can be a lock in `range`. The paths below a node sort
/// before the node's path followed by `0`, which is the character after `/`.
fn leads_into(node: &str, range: PathRange<'_>) -> bool {
    let reaches_start = node >= range.from || format!("{node}0").as_str() > range.from;
    node.starts_with(range.prefix) && reaches_start && LockPath::new(node).is_ok()
}

/// Returns whether `node` or a node below it can have the record of a job, or of its first scheduling.
fn may_have_record(node: &str) -> bool {
    LockPath::new(scheduled::job_of(node).unwrap_or(node)).is_ok()
}

fn join(directory: &str, child: &str) -> String {
    format!("{}/{child}", directory.trim_end_matches('/'))
}
