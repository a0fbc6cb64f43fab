//! A world: hosts with disks, clocks and networks, and the nodes on them, started, crashed and started again.

use std::{collections::BTreeMap, net::SocketAddr, pin::Pin, sync::Arc, time::Duration};

use postroad_actors::{
    balancer::BalancerConfig,
    ports::{NodeSettings, Ports, acme::AcmeClient},
    recovery::{self, Recovered},
    setup::{Initialized, Invitation, SetupError, init, join_cluster},
    start::{self, NodeHandle},
};
use postroad_cluster::{
    balancer::proxy_header::TrustedSources,
    command::{Action, Outcome, VerifierBytes},
    failure_domain::FailureDomain,
    id::{Name, NodeId, Role},
    refusal::{Refusal, code},
    relays::{service::Relay, wire::session::NodeResponse},
};
use postroad_core::time::Clock as _;
use postroad_raft::{Observer, Retention, Timeouts};
use postroad_store::{Databases, WriteMode};
use postroad_trust::{Authority, JoinSecret};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{runtime::Handle, time::Instant};

use self::fenced::Fenced;
pub use self::reload::{Departure, SimHandover};
use crate::{
    alert::SimReceiver,
    clock::{SimClock, SimEntropy, Skew},
    data::SimData,
    disk::SimDisk,
    lanes::LaneTap,
    network::{Host, PathCondition, SimNetwork, VirtualNetwork},
    probe::SimServerProbes,
    replicas::{SimEngines, SimReplicas},
    update::SimReleases,
};

mod addresses;
mod fenced;
mod links;
mod loss;
mod release;
mod reload;
mod runners;
mod update;

/// The port of control nodes and relays.
pub const PORT: u16 = 9443;

/// The hosts of every world: three control nodes, which are relays too, a relay, and a node that is nothing else.
pub const HOSTS: usize = 5;

/// The control nodes among the hosts.
pub const CONTROLS: usize = 3;

/// The hosts with relays, which come first.
pub const RELAYS: usize = 4;

/// The network's name of a host of the world.
#[must_use]
pub const fn host(index: usize) -> Host {
    Host(index as u16 + 1)
}

/// Which hosts are control nodes.
#[must_use]
pub const fn is_control(index: usize) -> bool {
    index < CONTROLS
}

/// One host of the world and the node on it.
pub struct SimHost {
    pub host: Host,
    /// The node's name.
    pub name: Name,
    /// The node's number, once it has joined.
    pub id: Option<NodeId>,
    /// Its roles, as its token gave them.
    pub role: Role,
    pub disk: SimDisk,
    pub clock: SimClock,
    /// The running node.
    pub node: Option<NodeHandle>,
    /// The network of applications on this host, which start and end with the host.
    pub applications: SimNetwork,
    /// What one worker of the node has left for the next.
    pub handover: SimHandover,
    pub(crate) settings: NodeSettings,
    balancers: BTreeMap<Name, BalancerConfig>,
    runs_workloads: bool,
    has_engine: bool,
    /// Its releases, if it installs any.
    pub releases: Option<SimReleases>,
    pub(crate) acme: Option<Arc<dyn AcmeClient>>,
    boots: u64,
    paused_until: Option<Instant>,
}

impl SimHost {
    /// Its relay service, as it was published.
    pub(crate) fn relay(&self) -> Option<Arc<Relay>> {
        Some(self.node.as_ref()?.registry().find::<Relay, NodeResponse>("node/relay")?.published()?.0)
    }
}

/// A world of one seed.
pub struct World {
    pub seed: u64,
    /// The network.
    pub fabric: VirtualNetwork,
    /// The hosts in order.
    pub hosts: Vec<SimHost>,
    /// The cluster's authority, as its operator keeps it.
    pub authority: Option<Authority>,
    /// The world's random numbers.
    pub rng: StdRng,
    began: Instant,
    observer: Option<Arc<dyn Observer>>,
    /// Gets the alert messages of problems, from whichever node.
    pub receiver: SimReceiver,
    /// The replicas of workloads, whatever nodes believe.
    pub replicas: SimReplicas,
    /// The same for containers.
    pub engines: SimEngines,
    #[doc(hidden)]
    pub data: SimData,
    /// What relays see of lanes, and do to them.
    pub lanes: LaneTap,
}

#[derive(Clone, Copy, Debug)]
pub struct HostPlan {
    /// The node's name.
    pub name: &'static str,
    pub role: Role,
}

/// An enrolment under way.
pub type Enrolment = Pin<Box<dyn Future<Output = Result<NodeId, SetupError>> + Send>>;

fn name(text: &str) -> Name {
    text.parse().expect("the world's names are valid")
}

impl World {
    /// An empty world; the network runs in a task of its own. Call it inside a paused current-thread runtime.
    #[must_use]
    pub fn new(seed: u64, condition: PathCondition, observer: Option<Arc<dyn Observer>>) -> Self {
        postroad_raft::runtime::seed(seed);
        let fabric = VirtualNetwork::new(seed ^ 0x4e65_7477_6f72_6b00, condition);
        tokio::spawn(fabric.clone().run());
        let data = SimData::new(seed);
        Self {
            seed,
            lanes: LaneTap::new(seed, &fabric, PORT),
            fabric,
            hosts: Vec::new(),
            authority: None,
            rng: StdRng::seed_from_u64(seed),
            began: Instant::now(),
            observer,
            receiver: SimReceiver::default(),
            replicas: SimReplicas::with(data.clone()),
            engines: SimEngines::with(data.clone()),
            data,
        }
    }

    /// How long the world has lasted.
    #[must_use]
    pub fn age(&self) -> Duration {
        Instant::now().duration_since(self.began)
    }

    /// Adds a host with an empty disk, each in failure domains of its own.
    pub fn add(&mut self, plan: HostPlan) -> usize {
        let number = self.hosts.len() as u16 + 1;
        let host = Host(number);
        let skew = Skew {
            boot_offset_ns: self.rng.random_range(1..1_000_000_000_000),
            wall_offset_ms: self.rng.random_range(-500..=500),
            rate_ppm: self.rng.random_range(-200..=200),
        };
        let address = |port| SocketAddr::new(host.ip(), port);
        let mut settings = NodeSettings::new(address(PORT), address(0));
        let part = |word: &str| Some(name(&format!("{word}-{number}")));
        settings.domain =
            FailureDomain { host: part("host"), power: part("power"), network: part("network"), zone: None };
        if plan.role != Role::Node {
            settings.advertised = Some(format!("{}:{PORT}", plan.name));
        }
        settings.timeouts = Timeouts {
            heartbeat: Duration::from_millis(150),
            election_min: Duration::from_millis(500),
            election_max: Duration::from_secs(1),
        };
        settings.retention = Retention { snapshot_entries: 50, keep_entries: 10 };
        settings.level_raise_wait = release::RAISE_WAIT;
        self.fabric.name(plan.name, host);
        let (applications, clock) = (self.fabric.boot(host), SimClock::new(self.began, skew));
        self.data.add(host, clock.clone());
        self.hosts.push(SimHost {
            host,
            name: name(plan.name),
            id: None,
            role: plan.role,
            disk: SimDisk::new(),
            clock,
            node: None,
            applications,
            handover: SimHandover::default(),
            settings,
            balancers: BTreeMap::new(),
            runs_workloads: false,
            has_engine: false,
            releases: None,
            acme: None,
            boots: 0,
            paused_until: None,
        });
        self.hosts.len() - 1
    }

    /// Configures a database balancer on a host; in force from its next start on.
    pub fn configure_balancer(&mut self, index: usize, text: &str, setup: BalancerConfig) {
        self.hosts[index].balancers.insert(name(text), setup);
    }

    /// Has a host's links read a PROXY header on connections from these addresses; in force from its next start on.
    pub fn trust_proxies(&mut self, index: usize, sources: TrustedSources) {
        self.hosts[index].settings.proxy_protocol_from = sources;
    }

    /// The failure domain of a host, as its configuration gives it; in force from its next start on.
    pub fn domain(&mut self, index: usize) -> &mut FailureDomain {
        &mut self.hosts[index].settings.domain
    }

    /// The ports of a new incarnation of a host.
    fn boot(&mut self, index: usize) -> (Ports, NodeSettings) {
        let host = &mut self.hosts[index];
        host.boots += 1;
        host.applications = self.fabric.boot(host.host);
        host.handover.discard();
        self.next_worker(index)
    }

    /// The ports of a new worker on a host that runs.
    fn next_worker(&mut self, index: usize) -> (Ports, NodeSettings) {
        let entropy_seed = self.rng.random::<u64>();
        let host = &mut self.hosts[index];
        host.disk = host.disk.restarted();
        let network = host.applications.of_worker();
        let mut settings = host.settings.clone();
        settings.observer = self.observer.clone().map(|inner| {
            let network = network.clone();
            Arc::new(Fenced { inner, network }) as Arc<dyn Observer>
        });
        let ports = Ports {
            clock: self.fabric.node_clock(host.host, host.clock.clone()),
            entropy: Arc::new(SimEntropy::new(entropy_seed)),
            disk: Arc::new(host.disk.clone()),
            writing: WriteMode::Inline,
            server_probes: Arc::new(SimServerProbes(network.clone())),
            alert_sender: Arc::new(self.receiver.clone()),
            replica_runner: host.runner(&self.replicas, &self.engines),
            releases: host.releases.clone().map(|releases| Arc::new(releases) as _),
            acme: host.acme.clone(),
            network: Arc::new(network),
            handover: Arc::new(host.handover.clone()),
            io_runtime: Handle::current(),
            boot_id: host.boots,
        };
        (ports, settings)
    }

    /// Creates the cluster on a host and starts its node.
    ///
    /// # Errors
    /// Why it could not be created.
    pub async fn init_cluster(&mut self, index: usize) -> Result<(), String> {
        let (ports, settings) = self.boot(index);
        let databases = open(&ports, &settings)?;
        let cluster = name("harbour");
        let own = self.hosts[index].name.clone();
        let Initialized { node, authority } = init(&ports, &self.as_oldest(&settings), &databases, cluster, own)
            .await
            .map_err(|error| error.to_string())?;
        self.authority = Some(authority);
        self.hosts[index].id = Some(node);
        let balancers = self.hosts[index].balancers.clone();
        let node = start::start(ports, settings, balancers, databases).await.map_err(|error| error.to_string())?;
        self.hosts[index].node = Some(node);
        Ok(())
    }

    /// A control node that runs.
    #[must_use]
    pub fn control(&self) -> Option<&NodeHandle> {
        let controls = self.hosts.iter().filter(|host| host.role == Role::Control);
        controls.filter_map(|host| host.node.as_ref()).find(|node| node.service().is_some())
    }

    /// Proposes at any control node.
    ///
    /// # Errors
    /// The refusal, or that there is no control node.
    pub async fn propose(&self, action: Action) -> Result<Outcome, Refusal> {
        let nobody = || Refusal::new(code::CONTROL_UNREACHABLE, "no control node runs", "");
        let node = self.control().ok_or_else(nobody)?;
        node.service().ok_or_else(nobody)?.propose(action, None).await
    }

    /// Creates a one-time token.
    ///
    /// # Errors
    /// The refusal, or that no control node runs.
    pub async fn token(&mut self, role: Role, lifetime: Duration) -> Result<JoinSecret, String> {
        let secret = JoinSecret::generate(&SimEntropy::new(self.rng.random()));
        let expires = self.control().ok_or("no control node runs")?.context().clock.wall().after(lifetime);
        let action = Action::TokenCreate {
            token: secret.id(),
            verifier: VerifierBytes(secret.verifier().to_bytes()),
            roles: [role].into(),
            expires,
        };
        self.propose(action).await.map_err(|refusal| refusal.to_string())?;
        Ok(secret)
    }

    /// Begins to enrol a host by a token over the seeds, the first of which is down. Several may be under way at once;
    /// [`World::enrolled`] records the outcome.
    ///
    /// # Errors
    /// If no cluster was created.
    pub fn enrolment(&mut self, index: usize, secret: JoinSecret) -> Result<Enrolment, String> {
        let (ports, settings) = self.boot(index);
        let mut seeds = vec![format!("10.0.200.200:{PORT}")];
        let controls = self.hosts.iter().filter(|host| host.role == Role::Control);
        let members = controls.filter(|host| host.id.is_some());
        seeds.extend(members.filter_map(|host| host.settings.advertised.clone()));
        let invitation = Invitation {
            seeds,
            fingerprint: self.authority.as_ref().ok_or("no cluster was created")?.fingerprint(),
            secret,
            name: self.hosts[index].name.clone(),
        };
        Ok(Box::pin(async move {
            let databases = Databases::open(&*ports.disk, ports.writing).map_err(SetupError::Store)?;
            join_cluster(&ports, &settings, &databases, invitation).await.map(|identity| identity.node)
        }))
    }

    /// Records which node a host has become, so that it can be started.
    pub fn enrolled(&mut self, index: usize, node: NodeId) {
        self.hosts[index].id = Some(node);
    }

    /// Joins a host by a new token and starts its node.
    ///
    /// # Errors
    /// Why it could not join.
    pub async fn join(&mut self, index: usize) -> Result<(), String> {
        let secret = self.token(self.hosts[index].role, Duration::from_hours(1)).await?;
        let node = self.enrolment(index, secret)?.await.map_err(|error| error.to_string())?;
        self.enrolled(index, node);
        self.start(index).await
    }

    /// Starts the node of a host from its disk.
    ///
    /// # Errors
    /// Why it does not start.
    pub async fn start(&mut self, index: usize) -> Result<(), String> {
        let (ports, settings) = self.boot(index);
        self.run_node(index, ports, settings).await
    }

    async fn run_node(&mut self, index: usize, ports: Ports, settings: NodeSettings) -> Result<(), String> {
        let databases = open(&ports, &settings)?;
        let balancers = self.hosts[index].balancers.clone();
        let node = start::start(ports, settings, balancers, databases).await.map_err(|error| error.to_string())?;
        self.hosts[index].node = Some(node);
        Ok(())
    }

    /// Has a control node that does not run go on alone, without those that are lost.
    ///
    /// # Errors
    /// Why it may not.
    pub async fn go_on_alone(&mut self, index: usize, lost: &[&str]) -> Result<Recovered, String> {
        let (ports, settings) = self.boot(index);
        let databases = open(&ports, &settings)?;
        let lost = lost.iter().map(|name| (*name).to_owned()).collect();
        recovery::go_on_alone(&ports, &settings, &databases, &lost).await.map_err(|error| error.to_string())
    }

    /// Crashes a host: from this moment every port fails and unsynced writes are gone; then its actors are killed.
    pub fn crash(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        self.fabric.crash(host.host);
        self.data.cut_power(host.host);
        self.replicas.crash(host.host);
        self.engines.crash(host.host);
        host.disk.crash(&mut self.rng);
        if let Some(node) = host.node.take() {
            node.kill();
        }
    }

    /// Kills the process of a node: what it has written stays, and its sockets are gone.
    pub fn kill(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        self.fabric.crash(host.host);
        self.data.kill(host.host);
        host.disk.kill();
        if let Some(node) = host.node.take() {
            node.kill();
        }
    }

    /// Freezes a host for a while, as after a SIGSTOP: packets and timers wait.
    pub fn pause(&mut self, index: usize, duration: Duration) {
        let end = Instant::now() + duration;
        let host = &mut self.hosts[index];
        host.paused_until = Some(end);
        host.clock.pause_until(end);
        self.fabric.pause_until(host.host, end);
    }

    /// Whether a host is frozen.
    #[must_use]
    pub fn is_paused(&self, index: usize) -> bool {
        self.hosts[index].paused_until.is_some_and(|end| end > Instant::now())
    }

    /// The host whose node leads the control plane, by its own state.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        let leads = |host: &SimHost| {
            let consensus = host.node.as_ref().and_then(|node| node.control().consensus.as_ref());
            consensus.is_some_and(postroad_raft::Consensus::is_leader)
        };
        self.hosts.iter().position(leads)
    }

    /// The host of a node.
    #[must_use]
    pub fn index_of(&self, node: NodeId) -> Option<usize> {
        self.hosts.iter().position(|host| host.id == Some(node))
    }

    /// Stops a node in order.
    pub async fn stop(&mut self, index: usize) {
        if let Some(node) = self.hosts[index].node.take() {
            node.stop().await;
        }
    }

    /// Makes a control node a certified voter.
    ///
    /// # Errors
    /// Why it did not become one.
    pub async fn promote(&self, index: usize) -> Result<(), String> {
        let host = &self.hosts[index];
        let node = host.node.as_ref().ok_or("it does not run")?;
        let service = node.service().ok_or("it is no control node")?;
        let authority = self.authority.as_ref().ok_or("no cluster was created")?;
        let keys = service.keys_to_certify().map_err(|refusal| refusal.to_string())?;
        let certificate = authority.certify(&keys, node.context().wall(), &SimEntropy::new(keys.node.0));
        let certificate = certificate.map_err(|error| error.to_string())?;
        service.certify(certificate).await.map_err(|refusal| refusal.to_string())?;
        let id = host.id.ok_or("it has not joined")?;
        for _ in 0..50 {
            let leader = self
                .hosts
                .iter()
                .filter_map(|host| host.node.as_ref())
                .find_map(|node| node.control().consensus.as_ref().filter(|consensus| consensus.is_leader()));
            if let Some(leader) = leader
                && leader.promote(id).await.is_ok()
            {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Err("no leader made it a voter within 10 s".to_owned())
    }
}

fn open(ports: &Ports, settings: &NodeSettings) -> Result<Databases, String> {
    let opened = Databases::open_reading(&*ports.disk, ports.writing, settings.release.level);
    opened.map_err(|error| format!("{error} ({})", error.code()))
}
