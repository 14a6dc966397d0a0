use std::fmt::Write as _;
use std::time::Duration;

use crate::error::Error;
use crate::port::Port;
use crate::proxy::{Direction, Protocol, Proxy};
use crate::wait::wait_until;
use crate::zookeeper::{Chroot, Mode, Server, ZooKeeper, ZooKeeperBuilder};

/// A ZooKeeper ensemble with a [`Proxy`] between each pair of servers, and another between each
/// server and its clients. A test can therefore cut a follower off from its leader while the
/// follower keeps serving stale data to clients.
///
/// Members are numbered from 0. Like a single [`ZooKeeper`], they are child processes that are
/// killed when the ensemble is dropped or the test process ends. `ZKLOCK_TEST_ZOOKEEPER` does not
/// apply to ensembles.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), zklock_testkit::Error> {
/// use zklock_testkit::{Direction, Ensemble};
///
/// let ensemble = Ensemble::start(3).await?;
/// let (leader, followers) = (ensemble.leader().await?, ensemble.followers().await?);
///
/// ensemble.link(leader, followers[0]).black_hole(Direction::Both);
/// // ... a client of ensemble.proxy(followers[0]) notices nothing for a while
/// ensemble.heal()?;
///
/// ensemble.member(leader).kill()?;
/// let next = ensemble.leader().await?;
/// assert_ne!(next, leader);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Ensemble {
    members: Vec<ZooKeeper>,
    proxies: Vec<Proxy>,
    links: Vec<OneWayLink>,
    /// The members' ports for replication and elections. Only a leader listens on its replication port, so
    /// without these claims another test could take that port, and the member could never lead.
    _quorum_ports: Vec<Port>,
}

/// The proxies through which member `from` connects to member `to`.
#[derive(Debug)]
struct OneWayLink {
    from: usize,
    to: usize,
    replication: Proxy,
    election: Proxy,
}

/// The time limit for an election on a busy machine. An election usually takes a second or two.
const ELECTION_DEADLINE: Duration = Duration::from_mins(1);

impl Ensemble {
    /// Starts `servers` servers with the default settings and waits until all of them serve
    /// clients. Three servers take about two seconds.
    ///
    /// # Errors
    ///
    /// The same as for [`ZooKeeper::start`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future kills the servers.
    pub async fn start(servers: usize) -> Result<Self, Error> {
        Self::start_with(servers, &ZooKeeper::builder()).await
    }

    /// Starts `servers` servers with the given settings.
    ///
    /// The leader gives up on a follower after four ticks without a reply (`syncLimit`), which is
    /// two seconds with the default tick.
    pub async fn start_with(servers: usize, settings: &ZooKeeperBuilder) -> Result<Self, Error> {
        let ports = Ports::claim(servers)?;
        let configs: Vec<_> = (0..servers).map(|server| ports.config(server)).collect();
        let mut members = Vec::new();
        let mut proxies = Vec::new();
        let mut quorum_ports = Vec::new();
        let (server_ports, links) = ports.into_links()?;
        for (server, (ports, config)) in server_ports.into_iter().zip(configs).enumerate() {
            quorum_ports.extend([ports.replication, ports.election]);
            let member =
                ZooKeeper::member(Server::spawn(settings, ports.clients, Some(server + 1), &config)?);
            proxies.push(Proxy::start(member.connect_string()).await?);
            members.push(member);
        }
        let ensemble = Self { members, proxies, links, _quorum_ports: quorum_ports };
        ensemble.wait_until_serving().await?;
        Ok(ensemble)
    }

    /// Returns the number of members.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns `true` if the ensemble has no members.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns a member, so that a test can pause, kill or query it. The member's own address
    /// bypasses the proxy.
    ///
    /// # Panics
    ///
    /// Panics if there is no such member.
    pub fn member(&self, member: usize) -> &ZooKeeper {
        &self.members[member]
    }

    /// Returns the proxy between a member and its clients.
    ///
    /// # Panics
    ///
    /// Panics if there is no such member.
    pub fn proxy(&self, member: usize) -> &Proxy {
        &self.proxies[member]
    }

    /// Returns the link between two members. On this link, [`Direction::ToServer`] means towards
    /// `there` and [`Direction::ToClient`] means towards `here`.
    ///
    /// # Panics
    ///
    /// Panics if either member does not exist, or if `here` equals `there`.
    pub fn link(&self, here: usize, there: usize) -> ServerLink<'_> {
        assert!(here != there && here.max(there) < self.len(), "no link between {here} and {there}");
        ServerLink { ensemble: self, here, there }
    }

    /// Cuts a member off from all other members, but not from its clients.
    ///
    /// # Panics
    ///
    /// Panics if there is no such member.
    pub fn isolate(&self, member: usize) {
        for other in (0..self.len()).filter(|other| *other != member) {
            self.link(member, other).black_hole(Direction::Both);
        }
    }

    /// Replaces the leader without the leader noticing.
    ///
    /// This method isolates the leader and restarts the other members, so that they elect a new
    /// leader at once. The old leader keeps answering requests that need no quorum until
    /// `syncLimit` has passed, and then refuses its clients. Call [`heal`](Self::heal) to end the
    /// partition.
    ///
    /// This method does not wait until the other members serve again.
    ///
    /// # Panics
    ///
    /// Panics if there is no such member.
    pub fn desert(&self, leader: usize) -> Result<(), Error> {
        self.isolate(leader);
        let others = || (0..self.len()).filter(|other| *other != leader).map(|other| self.member(other));
        others().try_for_each(ZooKeeper::kill)?;
        others().try_for_each(ZooKeeper::start_again)
    }

    /// Removes all faults from all links, including the links to clients.
    pub fn heal(&self) -> Result<(), Error> {
        let between = self.links.iter().flat_map(|link| [&link.replication, &link.election]);
        between.chain(&self.proxies).try_for_each(Proxy::heal)
    }

    /// Waits until a member leads the ensemble and returns its number.
    ///
    /// An isolated leader may not have noticed yet that it was replaced. If two members claim to
    /// lead, this method returns the one with more followers.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Deadline`] if no member leads within a minute.
    pub async fn leader(&self) -> Result<usize, Error> {
        let mut leader = None;
        wait_until(ELECTION_DEADLINE, "a member to lead the ensemble", async || {
            let mut best = 0;
            for (number, member) in self.members.iter().enumerate() {
                if let Ok(Mode::Leader) = member.mode().await
                    && let Ok(followers) = member.metric("zk_synced_followers").await
                    && followers > best
                {
                    (leader, best) = (Some(number), followers);
                }
            }
            // A leader without a quorum is about to step down, so keep waiting for the next one.
            best + 1 > self.len() as u64 / 2 && leader.is_some()
        })
        .await?;
        leader.ok_or_else(|| Error::Answer {
            asked: "the leader query".into(),
            answer: "no member leads".into(),
        })
    }

    /// Returns the members that report themselves as followers.
    pub async fn followers(&self) -> Result<Vec<usize>, Error> {
        let mut followers = Vec::new();
        for (number, member) in self.members.iter().enumerate() {
            if matches!(member.mode().await, Ok(Mode::Follower)) {
                followers.push(number);
            }
        }
        Ok(followers)
    }

    /// Waits until every member serves clients, for at most a minute per member.
    pub async fn wait_until_serving(&self) -> Result<(), Error> {
        for member in &self.members {
            member.wait_until_serving().await?;
        }
        Ok(())
    }

    /// Kills all members, deletes their data, restarts them on the same ports and waits until they
    /// serve.
    ///
    /// The result is a new ensemble: all sessions are gone, and transaction ids start again from
    /// the beginning.
    pub async fn wipe(&self) -> Result<(), Error> {
        self.members.iter().try_for_each(ZooKeeper::kill)?;
        self.members.iter().try_for_each(ZooKeeper::wipe_data)?;
        self.members.iter().try_for_each(ZooKeeper::start_again)?;
        self.wait_until_serving().await
    }

    /// Restarts the members one at a time, as in a rolling upgrade. Each restart waits until the
    /// previous member is back and the ensemble has a leader, so a quorum is always running.
    pub async fn restart_rolling(&self, order: impl IntoIterator<Item = usize>) -> Result<(), Error> {
        for member in order {
            self.member(member).restart().await?;
            self.leader().await?;
        }
        Ok(())
    }

    /// Returns the proxies' addresses for a ZooKeeper client, such as
    /// `127.0.0.1:23456,127.0.0.1:23457`.
    pub fn connect_string(&self) -> String {
        let addresses: Vec<_> = self.proxies.iter().map(|proxy| proxy.addr().to_string()).collect();
        addresses.join(",")
    }

    /// Returns the proxies' addresses as a zklock URL, such as
    /// `zk://127.0.0.1:23456,127.0.0.1:23457`.
    pub fn url(&self) -> String {
        format!("zk://{}", self.connect_string())
    }

    /// Creates the node `/<name>-<random>` for the exclusive use of one test.
    pub async fn chroot(&self, name: &str) -> Result<Chroot, Error> {
        let chroot = self.member(self.leader().await?).chroot(name).await?;
        Ok(chroot.via(self.connect_string()))
    }
}

/// The link over which two members of an [`Ensemble`] replicate and vote.
///
/// It supports the same network faults as a [`Proxy`]. [`Ensemble::heal`] also removes them.
#[derive(Debug, Clone, Copy)]
pub struct ServerLink<'a> {
    ensemble: &'a Ensemble,
    here: usize,
    there: usize,
}

impl ServerLink<'_> {
    /// Closes all connections between the two members, which reconnect at once. See [`Proxy::cut`].
    pub fn cut(&self) {
        self.each(|proxy, _| proxy.cut());
    }

    /// Blocks all traffic in the given direction. See [`Proxy::black_hole`].
    pub fn black_hole(&self, direction: Direction) {
        self.each(|proxy, reversed| proxy.black_hole(turn(direction, reversed)));
    }

    /// Delays all traffic in the given direction, which makes a follower lag. See [`Proxy::delay`].
    pub fn delay(&self, delay: Duration, direction: Direction) {
        self.each(|proxy, reversed| proxy.delay(delay, turn(direction, reversed)));
    }

    /// Removes all faults from this link.
    pub fn heal(&self) -> Result<(), Error> {
        let mut healed = Ok(());
        self.each(|proxy, _| healed = std::mem::replace(&mut healed, Ok(())).and_then(|()| proxy.heal()));
        healed
    }

    /// Calls `act` for each proxy between the two members. The flag is `true` if the proxy carries
    /// connections from `there` to `here`, in which case directions must be swapped.
    fn each(&self, mut act: impl FnMut(&Proxy, bool)) {
        for link in &self.ensemble.links {
            let reversed = (link.from, link.to) == (self.there, self.here);
            if reversed || (link.from, link.to) == (self.here, self.there) {
                act(&link.replication, reversed);
                act(&link.election, reversed);
            }
        }
    }
}

fn turn(direction: Direction, reversed: bool) -> Direction {
    match direction {
        Direction::ToServer if reversed => Direction::ToClient,
        Direction::ToClient if reversed => Direction::ToServer,
        other => other,
    }
}

/// All ports of an ensemble, claimed before any server or proxy starts.
struct Ports {
    servers: Vec<ServerPorts>,
    links: Vec<LinkPorts>,
}

struct ServerPorts {
    clients: Port,
    replication: Port,
    election: Port,
}

struct LinkPorts {
    from: usize,
    to: usize,
    replication: Port,
    election: Port,
}

impl Ports {
    fn claim(servers: usize) -> Result<Self, Error> {
        let pairs = (0..servers).flat_map(|from| (0..servers).map(move |to| (from, to)));
        Ok(Self {
            servers: (0..servers)
                .map(|_| {
                    let (clients, replication) = (Port::claim()?, Port::claim()?);
                    Ok(ServerPorts { clients, replication, election: Port::claim()? })
                })
                .collect::<Result<_, Error>>()?,
            links: pairs
                .filter(|(from, to)| from != to)
                .map(|(from, to)| {
                    Ok(LinkPorts { from, to, replication: Port::claim()?, election: Port::claim()? })
                })
                .collect::<Result<_, Error>>()?,
        })
    }

    /// Returns the `zoo.cfg` lines for one server. They list the server's own real ports and, for
    /// every other server, the ports of the proxies that lead to it.
    fn config(&self, server: usize) -> Vec<String> {
        let mut lines = vec!["initLimit=10".to_owned(), "syncLimit=4".into()];
        for (other, ports) in self.servers.iter().enumerate() {
            let (replication, election) = match self.link(server, other) {
                Some(link) => (&link.replication, &link.election),
                None => (&ports.replication, &ports.election),
            };
            let mut line = String::new();
            // Writing to a `String` cannot fail.
            let _ = write!(line, "server.{}=", other + 1);
            let _ = write!(line, "127.0.0.1:{}:{}", replication.number(), election.number());
            lines.push(line);
        }
        lines
    }

    fn link(&self, from: usize, to: usize) -> Option<&LinkPorts> {
        self.links.iter().find(|link| (link.from, link.to) == (from, to))
    }

    /// Starts the proxies between the servers and returns them with the servers' own ports.
    fn into_links(self) -> Result<(Vec<ServerPorts>, Vec<OneWayLink>), Error> {
        let address = |port: &Port| format!("127.0.0.1:{}", port.number());
        let real = |ports: &ServerPorts| (address(&ports.replication), address(&ports.election));
        let servers: Vec<_> = self.servers.iter().map(real).collect();
        let back: Vec<_> = self
            .links
            .iter()
            .map(|link| self.link(link.to, link.from).map(|back| address(&back.election)))
            .collect();
        let mut links = Vec::new();
        for (link, back) in self.links.into_iter().zip(back) {
            let (replication, election) = servers[link.to].clone();
            // Between two servers, only the election connection opened by the higher id is kept. If
            // the lower id connects, the higher one hangs up and connects back to the address that
            // the lower one announced. The proxy rewrites that address, so the new connection also
            // uses a proxy.
            let votes = Protocol::Election {
                address: servers[link.from].1.clone(),
                instead: back.unwrap_or_default(),
            };
            links.push(OneWayLink {
                from: link.from,
                to: link.to,
                replication: Proxy::on(link.replication, replication, Protocol::Replication)?,
                election: Proxy::on(link.election, election, votes)?,
            });
        }
        Ok((self.servers, links))
    }
}
