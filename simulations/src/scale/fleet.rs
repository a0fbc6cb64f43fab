//! A fleet of three control nodes, further relays, and plain nodes with links and flows between them.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    net::SocketAddr,
    ops::Range,
    sync::Arc,
    time::Duration,
};

use postroad_actors::start::NodeHandle;
use postroad_cluster::{
    command::{Action, LinkSpec},
    id::{NodeId, Role},
    limits::SPREAD_DEFAULT,
    state::ClusterState,
};
use postroad_raft::{Retention, Timeouts};
use postroad_transport::network::{Network as _, TcpListener, TcpStream};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    network::PathCondition,
    world::{CONTROLS, HostPlan, World},
};

/// The delay between any two hosts, typical of data centers in one country.
const DELAY: Duration = Duration::from_millis(5);

const FLOWS_PER_NODE: usize = 20;

/// The port of a consumer's first link; each further link has the next one.
const LISTEN_PORT: u16 = 5_000;

/// The port of the echo server on every plain node.
const TARGET_PORT: u16 = 7;

/// How many links are proposed concurrently. They reach a relay in just a few snapshots, which keeps startup cheap.
const LINK_BATCH_SIZE: usize = 500;

/// The timeout for steps that have no goal.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// How large a fleet is.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// The total number of nodes. The control nodes come first, followed by the other relays.
    pub nodes: usize,
    /// The number of relays, including the control nodes.
    pub relays: usize,
    pub links: usize,
}

impl Size {
    /// Scales the proportions of 500 nodes, 30 relays and 4,000 links. At least two relays are not control nodes.
    #[must_use]
    pub fn of(nodes: usize) -> Self {
        Self { nodes, relays: (nodes * 3 / 50).max(CONTROLS + 2), links: nodes * 8 }
    }

    /// The hosts that are not relays.
    #[must_use]
    pub const fn plain_nodes(self) -> Range<usize> {
        self.relays..self.nodes
    }

    pub(super) const fn flows(self) -> usize {
        self.nodes * FLOWS_PER_NODE
    }

    /// The hosts of a link's consumer and target. The plain nodes form a ring, and each consumes from the next ones.
    #[must_use]
    pub const fn ends(self, link: usize) -> (usize, usize) {
        let plain = self.nodes - self.relays;
        let distance = 1 + link / plain % (plain - 1);
        (self.relays + link % plain, self.relays + (link + distance) % plain)
    }
}

/// A running fleet.
pub struct Fleet {
    pub world: World,
    pub size: Size,
    flows: Vec<TcpStream>,
}

/// Polls a condition ten times per second until it holds, and returns how long that took.
pub(super) async fn until(what: &str, limit: Duration, mut is: impl FnMut() -> bool) -> Result<Duration, String> {
    let began = Instant::now();
    while !is() {
        if began.elapsed() >= limit {
            return Err(format!("timed out after {limit:?} waiting until {what}"));
        }
        sleep(Duration::from_millis(100)).await;
    }
    Ok(began.elapsed())
}

impl Fleet {
    /// Creates the cluster with all links except the last, and starts its nodes.
    ///
    /// # Errors
    /// Fails if a step is rejected or times out.
    pub async fn start(size: Size) -> Result<Self, String> {
        let mut world = World::new(1, PathCondition { delay: DELAY, ..PathCondition::default() }, None);
        for index in 0..size.nodes {
            let role = match index {
                ..CONTROLS => Role::Control,
                _ if index < size.relays => Role::Relay,
                _ => Role::Node,
            };
            world.add(HostPlan { name: format!("host-{index}").leak(), role });
            let settings = &mut world.hosts[index].settings;
            settings.timeouts = Timeouts::default();
            settings.retention = Retention::default();
        }
        world.init_cluster(0).await?;
        for control in 1..CONTROLS {
            world.join(control).await?;
            world.promote(control).await?;
        }
        let mut fleet = Self { world, size, flows: Vec::new() };
        fleet.enrol_all().await?;
        fleet.add_links().await?;
        for relay in CONTROLS..size.relays {
            fleet.world.start(relay).await?;
        }
        let is_ready = || fleet.state().is_ok_and(|state| state.relays().values().all(|relay| relay.ready));
        until("every relay is ready", WAIT_TIMEOUT, is_ready).await?;
        for node in size.plain_nodes() {
            fleet.world.start(node).await?;
            let host = &fleet.world.hosts[node];
            let listener = host.applications.tcp_listen(SocketAddr::new(host.host.ip(), TARGET_PORT));
            tokio::spawn(serve(listener.map_err(|error| error.to_string())?));
            sleep(Duration::from_millis(10)).await;
        }
        Ok(fleet)
    }

    /// Joins all remaining hosts concurrently.
    async fn enrol_all(&mut self) -> Result<(), String> {
        let mut tokens = Vec::new();
        for index in CONTROLS..self.size.nodes {
            tokens.push((index, self.world.token(self.world.hosts[index].role, Duration::from_hours(1)).await?));
        }
        let mut joining = JoinSet::new();
        for (index, token) in tokens {
            let enrolment = self.world.enrolment(index, token)?;
            joining.spawn(async move { (index, enrolment.await) });
        }
        for (index, joined) in joining.join_all().await {
            self.world.enrolled(index, joined.map_err(|error| format!("host {index} did not join: {error}"))?);
        }
        Ok(())
    }

    async fn add_links(&self) -> Result<(), String> {
        let leader = self.world.leader().and_then(|leader| self.node(leader).service()).ok_or("there is no leader")?;
        for first in (0..self.size.links - 1).step_by(LINK_BATCH_SIZE) {
            let mut adding = JoinSet::new();
            for link in (first..self.size.links - 1).take(LINK_BATCH_SIZE) {
                let leader = Arc::clone(leader);
                let action = self.link(link)?;
                adding.spawn(async move { leader.propose(action, None).await });
            }
            for added in adding.join_all().await {
                added.map_err(|refusal| refusal.to_string())?;
            }
        }
        Ok(())
    }

    /// The node of a host, which must run.
    #[must_use]
    pub fn node(&self, index: usize) -> &NodeHandle {
        self.world.hosts[index].node.as_ref().expect("the node runs")
    }

    /// # Errors
    /// If the host has not joined.
    pub fn id(&self, index: usize) -> Result<NodeId, String> {
        self.world.hosts[index].id.ok_or_else(|| format!("host {index} has not joined"))
    }

    /// Returns the leader's state.
    ///
    /// # Errors
    /// Fails if there is no leader.
    pub fn state(&self) -> Result<Arc<ClusterState>, String> {
        let leader = self.world.leader().and_then(|leader| self.node(leader).control().group());
        Ok(leader.ok_or("there is no leader")?.state())
    }

    fn listen_address(&self, link: usize) -> SocketAddr {
        let port = LISTEN_PORT + (link / self.size.plain_nodes().len()) as u16;
        SocketAddr::new(self.world.hosts[self.size.ends(link).0].host.ip(), port)
    }

    /// The action that adds the link of this number.
    ///
    /// # Errors
    /// If one of its ends has not joined.
    pub fn link(&self, link: usize) -> Result<Action, String> {
        let (consumer, target) = self.size.ends(link);
        let spec = LinkSpec {
            consumers: [(self.id(consumer)?, self.listen_address(link).to_string())].into(),
            target: self.id(target)?,
            target_address: SocketAddr::new(self.world.hosts[target].host.ip(), TARGET_PORT).to_string(),
            spread: SPREAD_DEFAULT,
        };
        Ok(Action::LinkAdd { name: format!("link-{link}").parse().expect("the name is valid"), link: spec })
    }

    /// Connects to a link as soon as it listens, and sends a message there and back.
    pub fn connect(&self, link: usize) -> impl Future<Output = Result<TcpStream, String>> + Send + use<> {
        let network = self.world.hosts[self.size.ends(link).0].applications.clone();
        let address = self.listen_address(link);
        let attempts = async move {
            loop {
                match network.tcp_connect(address).await {
                    Ok(flow) => return echo(flow).await,
                    Err(_) => sleep(Duration::from_millis(10)).await,
                }
            }
        };
        async move {
            let flow =
                timeout(WAIT_TIMEOUT, attempts).await.unwrap_or_else(|_| Err("timed out opening a flow".to_owned()));
            flow.map_err(|error| format!("link {link}: {error}"))
        }
    }

    /// Opens the flows round-robin across the links, once every node has its sessions.
    pub(super) async fn open_flows(&mut self) -> Result<(), String> {
        let size = self.size;
        let has_sessions = || size.plain_nodes().all(|node| self.node(node).relays().sessions().len() == size.relays);
        until("every node has a session with every relay", WAIT_TIMEOUT, has_sessions).await?;
        let opening: JoinSet<_> = (0..size.flows()).map(|flow| self.connect(flow % (size.links - 1))).collect();
        self.flows = opening.join_all().await.into_iter().collect::<Result<_, _>>()?;
        Ok(())
    }

    /// Sends a message on every flow concurrently, and returns how long each reply took.
    pub(super) async fn echo_all(&mut self) -> Result<Vec<Duration>, String> {
        let began = Instant::now();
        let timed = |flow| async move { echo(flow).await.map(|flow| (flow, began.elapsed())) };
        let echoes: JoinSet<_> = self.flows.drain(..).map(timed).collect();
        let (flows, waits) = echoes.join_all().await.into_iter().collect::<Result<(Vec<_>, Vec<_>), _>>()?;
        self.flows = flows;
        Ok(waits)
    }
}

async fn serve(listener: Arc<dyn TcpListener>) {
    while let Ok(mut flow) = listener.accept().await {
        tokio::spawn(async move {
            while let Ok(byte) = read(&mut flow).await
                && write(&mut flow, byte).await.is_ok()
            {}
        });
    }
}

async fn echo(mut flow: TcpStream) -> Result<TcpStream, String> {
    const MESSAGE: u8 = b'?';
    write(&mut flow, MESSAGE).await.map_err(|error| format!("cannot write to a flow: {error}"))?;
    match timeout(WAIT_TIMEOUT, read(&mut flow)).await {
        Ok(Ok(MESSAGE)) => Ok(flow),
        other => Err(format!("unexpected response on a flow: {other:?}")),
    }
}

async fn write(flow: &mut TcpStream, byte: u8) -> io::Result<usize> {
    poll_fn(|context| flow.write.poll_write(context, &[IoSlice::new(&[byte])])).await
}

async fn read(flow: &mut TcpStream) -> io::Result<u8> {
    let mut byte = [0];
    loop {
        poll_fn(|context| flow.read.poll_readable(context)).await?;
        match flow.read.try_read(&mut byte) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            read => return read.map(|_| byte[0]),
        }
    }
}
