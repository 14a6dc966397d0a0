use std::{
    collections::HashMap,
    fmt,
    future::Future,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use tokio::sync::{Notify, watch};
use tracing::warn;
use zookeeper_client as zk;

use super::{
    answer::{Kind, Setback, kind, refused},
    backoff::Backoff,
    config::Config,
    directories::Directories,
    ends::Ends,
    ensemble, exists,
    group::Group,
    heard::{Heard, without_slack},
    io::Tasks,
    janitor::Janitor,
    local::LocalQueues,
    looks::Looks,
    names,
    node::Node,
    reach,
    room::{Room, Taken},
    valve::Valve,
    weight::Weight,
    witness::{self, Identity},
};
use crate::{
    background::clock::Tick,
    error::{Error, LostReason},
    hold::{Contender, Grant, Hold, Lease},
    observe::tell,
};

/// One session with the ensemble, from its connection to its end. All nodes of ours belong to one, and go with it.
pub(super) struct Session {
    pub(super) config: Arc<Config>,
    /// Those that speak with the server.
    pub(super) tasks: Tasks,
    pub(super) identity: Identity,
    /// As negotiated.
    pub(super) timeout: Duration,
    /// Before the server was asked for it.
    pub(super) asked: Tick,
    pub(super) home: ensemble::Home,
    /// Until the earlier of its ends.
    pub(super) validity: Arc<Lease>,
    ends: Ends,
    pub(super) directories: Arc<Directories>,
    /// Those of this session who want plain nodes.
    pub(super) local: Arc<LocalQueues>,
    pub(super) looks: Looks,
    pub(super) room: Room,
    pub(super) weight: Weight,
    /// What is to be written.
    pub(super) group: Group,
    pub(super) janitor: Janitor,
    /// Before the library.
    pub(super) valve: Arc<Valve>,
    /// Taken away at the end: the library closes a session when its last client is dropped.
    client: Mutex<Option<Arc<zk::Client>>>,
    /// When the heartbeat was sent that was answered last.
    confirmed: watch::Sender<Tick>,
    nodes: Mutex<Nodes>,
    /// Wakes all when it ends.
    ended: Notify,
}

/// The nodes of this session, each by its key.
#[derive(Default)]
struct Nodes {
    /// Nothing is granted any more.
    over: bool,
    live: HashMap<usize, Live>,
}

/// What is kept of each.
pub(super) struct Live {
    node: Arc<Node>,
    /// None of a node that waits.
    hold: Option<Weak<Hold>>,
}

impl Session {
    /// Connects, makes the chroot where it is missing, and has the session confirmed once.
    pub(super) async fn open(
        config: &Arc<Config>,
        tasks: &Tasks,
    ) -> Result<(Arc<Self>, zk::StateWatcher), Error> {
        let servers = reach::servers(&config.address).await;
        let asked = Tick::now();
        let valve = Arc::default();
        let client = reach::connect(config, tasks, &valve, &servers).await?;
        let root = client.clone();
        let client = enter_chroot(config, client).await?;
        let sent = Tick::now();
        client.sync("/").await.map_err(|error| config.unavailable(Some(error)))?;
        let timeout = client.session_timeout();
        let home = ensemble::read(&root, config).await?;
        let identity = witness::call(&root, config, &home).await?;
        // Whoever keeps a client keeps the session from being closed.
        drop(root);
        let states = client.state_watcher();
        let session = Self {
            config: config.clone(),
            tasks: tasks.clone(),
            identity,
            timeout,
            asked,
            home,
            validity: Lease::until(asked, config.address.chroot()),
            ends: Ends::at(asked),
            directories: Arc::default(),
            local: LocalQueues::new(config.share),
            looks: Looks::default(),
            room: Room::default(),
            weight: Weight::default(),
            group: Group::default(),
            janitor: Janitor::default(),
            valve,
            client: Mutex::new(Some(Arc::new(client))),
            confirmed: watch::Sender::new(sent),
            nodes: Mutex::default(),
            ended: Notify::new(),
        };
        // Opening it was a write.
        session.wrote(asked);
        session.confirm(sent, &Heard::anew(asked, timeout), false);
        Ok((Arc::new(session), states))
    }

    /// Its number on the server.
    pub(super) fn id(&self) -> i64 {
        self.identity.id
    }

    /// How long a path is that the server is told.
    pub(super) fn length_from_root(&self, path: &str) -> usize {
        self.config.address.chroot().len() + path.len()
    }

    /// The client, for one request: whoever keeps it longer keeps the session from being closed.
    pub(super) fn client(&self) -> Result<Arc<zk::Client>, Setback> {
        self.client.lock().unwrap_or_else(PoisonError::into_inner).clone().ok_or(Setback::SessionOver)
    }

    /// What the library answers; nothing, if the session is over before: it may be halted then. Cancel-safe.
    pub(super) async fn answer<T>(&self, asked: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            answer = asked => Some(answer),
            () = self.ended() => None,
        }
    }

    /// Puts a question, which may be put more than once, until there is an answer. Cancel-safe.
    pub(super) async fn ask<T, F>(
        &self,
        question: impl Fn(Arc<zk::Client>) -> F,
    ) -> Result<Result<T, zk::Error>, Setback>
    where
        F: Future<Output = Result<T, zk::Error>>,
    {
        let mut backoff = Backoff::of_request();
        loop {
            match self.answer(question(self.client()?)).await.ok_or(Setback::SessionOver)? {
                Ok(answer) => return Ok(Ok(answer)),
                Err(error) => match kind(&error) {
                    Kind::SessionOver => return Err(Setback::SessionOver),
                    Kind::Refusal if error != zk::Error::Throttled => return Ok(Err(error)),
                    Kind::Refusal | Kind::Unknown => backoff.pause().await,
                },
            }
        }
    }

    pub(super) fn weight_of(&self, path: &str, is_contender: bool) -> usize {
        /// In front of each path.
        const LENGTH: usize = 4;
        LENGTH + self.length_from_root(path) + if is_contender { names::LENGTH } else { 0 }
    }

    /// The node is deleted on the server, or will go with the session at the latest.
    pub(super) fn is_deleted(&self, node: &Node) {
        self.weight.remove(self.weight_of(node.lock_path(), node.name().is_some()));
    }

    /// A node of ours came to be.
    pub(super) fn note(&self, node: &Arc<Node>) {
        self.weight.add(self.weight_of(node.lock_path(), node.name().is_some()));
        self.nodes().live.insert(node.key(), Live { node: node.clone(), hold: None });
    }

    /// A node of ours is being taken away.
    pub(super) fn forget(&self, node: &Node) {
        self.nodes().live.remove(&node.key());
    }

    /// Gives the lock that rests on `node`, which `own` owns, if the session is valid at this very moment and the node not seen to
    /// be gone; else gives `own` back.
    pub(super) fn grant<C: Contender + 'static>(
        &self,
        node: Arc<Node>,
        own: C,
        grant: Grant,
    ) -> Result<Arc<Hold>, C> {
        let mut nodes = self.nodes();
        // Under the same lock as revocation: a hold that is granted here is seen by the next one.
        if nodes.over || node.is_gone() || self.validity.verdict(Tick::now()).is_some() {
            return Err(own);
        }
        let hold = Hold::new(grant, Box::new(own));
        nodes.live.insert(node.key(), Live { node, hold: Some(Arc::downgrade(&hold)) });
        Ok(hold)
    }

    /// Makes the hold that rests on `node` end when `other` is deleted, too.
    pub(super) fn share_hold(&self, node: &Node, other: &Node) {
        let mut nodes = self.nodes();
        let hold = nodes.live.get(&node.key()).and_then(|live| live.hold.clone());
        if let Some(other) = nodes.live.get_mut(&other.key()) {
            other.hold = hold;
        }
    }

    /// A heartbeat that was sent at `sent` has been answered, on a connection that is known to be in this session. `is_write`: by
    /// a majority of the servers.
    pub(super) fn confirm(&self, sent: Tick, heard: &Heard, is_write: bool) {
        // What is held is kept for as long as can be. Where nothing is, what would be granted now must not be lost before
        // heartbeats count.
        if heard.lasts() || Tick::now() < self.ends.heard() {
            self.validity.confirm(self.ends.heard_until(heard.until()));
        }
        self.validity.connected(true);
        if is_write {
            self.wrote(sent);
        }
        self.confirmed.send_if_modified(|last| {
            let later = sent > *last;
            *last = sent.max(*last);
            later
        });
    }

    /// A write that was sent at `sent` has succeeded, so a majority of the servers has it. Whoever leads next has started after
    /// that, and a leader that starts gives each session a whole timeout.
    ///
    /// Other answers do not show that there is a majority: a leader that has lost its followers gives them for seconds, while
    /// the others elect a new one, which ends the session.
    pub(super) fn wrote(&self, sent: Tick) {
        // Until the connection is known to be in this session, it may be another one that lives.
        if self.validity.is_connected() {
            let until = sent + without_slack(self.timeout, self.timeout);
            self.validity.confirm(self.ends.written_until(until));
        }
    }

    /// For how long nothing was written, within a hundredth.
    pub(super) fn unwritten_for(&self) -> Duration {
        self.timeout.saturating_sub(self.ends.written().remaining())
    }

    /// When the last heartbeat that was answered had been sent.
    pub(super) fn last_confirmed(&self) -> Tick {
        *self.confirmed.borrow()
    }

    /// Whether a node can be asked for: it would be granted, if it is free. Where there was none for a while nothing was written
    /// either, and the answer to this very request shows that the session can be relied on.
    pub(super) fn may_ask(&self) -> bool {
        let now = Tick::now();
        self.validity.verdict(now).is_none() || (self.validity.is_connected() && now < self.ends.heard())
    }

    /// Resolves when a node can be asked for, which may be at once.
    pub(super) async fn answers(&self) -> Result<(), Setback> {
        self.once(|| self.may_ask()).await
    }

    /// Resolves when the session stands confirmed, which may be at once.
    pub(super) async fn stands(&self) -> Result<(), Setback> {
        self.once(|| self.validity.verdict(Tick::now()).is_none()).await
    }

    /// Looks with each heartbeat that is answered.
    async fn once(&self, is_so: impl Fn() -> bool) -> Result<(), Setback> {
        let mut confirmed = self.confirmed.subscribe();
        loop {
            confirmed.borrow_and_update();
            if self.is_over() {
                return Err(Setback::SessionOver);
            }
            if is_so() {
                return Ok(());
            }
            if confirmed.changed().await.is_err() {
                return Err(Setback::SessionOver);
            }
        }
    }

    /// Whether something of ours is held or waited for.
    pub(super) fn has_nodes(&self) -> bool {
        !self.nodes().live.is_empty()
    }

    /// Has a majority of the servers commit a transaction that changes nothing. False: only one is known to have answered.
    pub(super) fn is_majority(&self, client: &zk::Client) -> impl Future<Output = Result<bool, zk::Error>> {
        witness::is_majority(&self.identity, self.any_node(), client)
    }

    /// The path of a node of ours that stands, as far as is known.
    fn any_node(&self) -> Option<Arc<str>> {
        self.nodes().live.values().find(|live| !live.node.is_gone()).map(|live| live.node.path())
    }

    /// Ends all holds if the session cannot be relied on at this moment; it may recover. Whether there were any.
    pub(super) fn lapse(&self) -> bool {
        let live: Vec<_> = {
            let nodes = self.nodes();
            // Under the lock under which is granted: the answer to a write may have come just now, and what it grants stays.
            if self.validity.verdict(Tick::now()).is_none() {
                return false;
            }
            nodes.live.values().filter_map(Live::hold).collect()
        };
        self.revoke(&live, LostReason::Unconfirmed)
    }

    fn revoke(&self, holds: &[Arc<Hold>], reason: LostReason) -> bool {
        let ended = holds.iter().filter(|hold| hold.end(reason)).count();
        if ended > 0 {
            tell(
                || warn!(target: "zklock", session = %format_args!("{:#x}", self.id()), holds = ended, %reason, "locks lost"),
            );
        }
        ended > 0
    }

    /// Ends the session: all holds with it, and everything that still asks.
    pub(super) fn end(&self, reason: LostReason) {
        self.nodes().over = true;
        self.validity.connected(false);
        let live: Vec<_> = self.nodes().live.values().filter_map(Live::hold).collect();
        self.revoke(&live, reason);
        drop(live);
        self.validity.end();
        self.nodes().live.clear();
        drop(self.client.lock().unwrap_or_else(PoisonError::into_inner).take());
        self.group.end();
        // Wakes who waits for a confirmation, or for anything else.
        self.confirmed.send_modify(|_| {});
        self.ended.notify_waiters();
        // Those that wait without a task.
        self.directories.lines().iter().for_each(|line| line.stir());
        self.local.stir();
    }

    pub(super) fn is_over(&self) -> bool {
        self.nodes().over
    }

    /// Resolves when the session is over. Cancel-safe.
    pub(super) async fn ended(&self) {
        let ended = self.ended.notified();
        tokio::pin!(ended);
        // Registered before the look, else an end in between would be missed.
        ended.as_mut().enable();
        if !self.is_over() {
            ended.await;
        }
    }

    /// A node of ours is seen to be gone: whoever holds it now holds it no more.
    pub(super) fn is_gone(&self, node: &Node) {
        // First, so that a grant after the look sees it.
        node.is_seen_gone();
        let hold = self.nodes().live.get(&node.key()).and_then(Live::hold);
        if let Some(hold) = hold.filter(|hold| hold.end(LostReason::NodeGone)) {
            tell(
                || warn!(target: "zklock", path = %hold.path(), "the node of a held lock was deleted by somebody else"),
            );
        }
    }

    /// The nodes of holds that have lasted for longer than a second, if nobody watches them yet, with room to watch them
    /// where there is some.
    pub(super) fn unwatched(&self) -> Vec<(Arc<Node>, Option<Taken>)> {
        let holds: Vec<_> = {
            let nodes = self.nodes();
            let unwatched = nodes.live.values().filter(|live| !live.node.is_watched());
            unwatched.filter_map(|live| Some((live.node.clone(), live.hold()?))).collect()
        };
        let mut found = Vec::new();
        for (node, hold) in holds {
            if hold.held_for() > Duration::from_secs(1) {
                let room = self.room.own.try_take(self.length_from_root(&node.path()));
                node.set_watched(room.is_some());
                found.push((node, room));
            }
        }
        found
    }

    /// How many holds are watched.
    #[cfg(test)]
    pub(super) fn watched(&self) -> usize {
        self.nodes().live.values().filter(|live| live.node.is_watched() && live.hold.is_some()).count()
    }

    /// The nodes of those that are not.
    #[cfg(test)]
    pub(super) fn not_watched(&self) -> Vec<Arc<Node>> {
        let nodes = self.nodes();
        let held = nodes.live.values().filter(|live| live.hold.is_some());
        held.filter(|live| !live.node.is_watched()).map(|live| live.node.clone()).collect()
    }

    fn nodes(&self) -> MutexGuard<'_, Nodes> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Live {
    /// Not to be dropped with the nodes locked: it may be the last to let go of the hold, which looks for its node.
    fn hold(&self) -> Option<Arc<Hold>> {
        self.hold.as_ref()?.upgrade()
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("id", &format_args!("{:#x}", self.id()))
            .field("timeout", &self.timeout)
            .field("validity", &self.validity)
            .finish_non_exhaustive()
    }
}

async fn enter_chroot(config: &Config, client: zk::Client) -> Result<zk::Client, Error> {
    let chroot = config.address.chroot();
    if chroot.is_empty() {
        return Ok(client);
    }
    let failed = |error: zk::Error| {
        if kind(&error) == Kind::Refusal {
            let above =
                chroot.rsplit_once('/').map_or("/", |(above, _)| if above.is_empty() { "/" } else { above });
            refused(None, "CREATE", above, error)
        } else {
            config.unavailable(Some(error))
        }
    };
    if !exists::stands(&client, chroot).await.map_err(failed)? {
        let options = zk::CreateMode::Persistent.with_acls(config.acl.acls());
        client.mkdir(chroot, &options).await.map_err(failed)?;
    }
    client.chroot(chroot).map_err(|_| Error::Config { reason: format!("\"{chroot}\" cannot be a chroot") })
}
