//! `World`, the state of one simulation run: its hosts, disks, clocks and network. It starts and crashes their nodes.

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

/// The hosts of every run: three control nodes (which are also relays), one more relay, and one plain node.
pub const HOSTS: usize = 5;

/// The number of control nodes.
pub const CONTROLS: usize = 3;

/// The number of relays. They are the first hosts.
pub const RELAYS: usize = 4;

/// Returns the network identity of the host with this index.
#[must_use]
pub const fn host(index: usize) -> Host {
    Host(index as u16 + 1)
}

/// Whether the host with this index is a control node.
#[must_use]
pub const fn is_control(index: usize) -> bool {
    index < CONTROLS
}

/// A simulated host and its node.
pub struct SimHost {
    pub host: Host,
    /// The node's name.
    pub name: Name,
    /// The node's ID, once it has joined.
    pub id: Option<NodeId>,
    /// The role that the node's token granted.
    pub role: Role,
    pub disk: SimDisk,
    pub clock: SimClock,
    /// The running node.
    pub node: Option<NodeHandle>,
    /// The network of applications on this host, which start and end with the host.
    pub applications: SimNetwork,
    /// The state that one worker of the node leaves for the next.
    pub handover: SimHandover,
    pub(crate) settings: NodeSettings,
    balancers: BTreeMap<Name, BalancerConfig>,
    runs_workloads: bool,
    has_engine: bool,
    /// The host's release store, if it installs releases.
    pub releases: Option<SimReleases>,
    pub(crate) acme: Option<Arc<dyn AcmeClient>>,
    boots: u64,
    paused_until: Option<Instant>,
}

impl SimHost {
    /// Returns the published state of the node's relay service.
    pub(crate) fn relay(&self) -> Option<Arc<Relay>> {
        Some(self.node.as_ref()?.registry().find::<Relay, NodeResponse>("node/relay")?.published()?.0)
    }
}

/// The state of one simulation run.
pub struct World {
    pub seed: u64,
    /// The simulated network that connects the hosts.
    pub fabric: VirtualNetwork,
    /// The hosts in order.
    pub hosts: Vec<SimHost>,
    /// The authority (the cluster's root CA), which the operator holds.
    pub authority: Option<Authority>,
    /// The run's random number generator.
    pub rng: StdRng,
    began: Instant,
    observer: Option<Arc<dyn Observer>>,
    /// Receives the alerts from all nodes.
    pub receiver: SimReceiver,
    /// The ground truth about process replicas.
    pub replicas: SimReplicas,
    /// The ground truth about containers.
    pub engines: SimEngines,
    #[doc(hidden)]
    pub data: SimData,
    /// Observes and tampers with the lanes at relays.
    pub lanes: LaneTap,
}

#[derive(Clone, Copy, Debug)]
pub struct HostPlan {
    /// The node's name.
    pub name: &'static str,
    pub role: Role,
}

/// An enrollment in progress.
pub type Enrolment = Pin<Box<dyn Future<Output = Result<NodeId, SetupError>> + Send>>;

fn name(text: &str) -> Name {
    text.parse().expect("valid name")
}

impl World {
    /// Creates a run without hosts, and spawns the network's task. Call it inside a paused current-thread runtime.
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

    /// Returns the simulated time since the start of the run.
    #[must_use]
    pub fn age(&self) -> Duration {
        Instant::now().duration_since(self.began)
    }

    /// Adds a host with an empty disk and its own failure domain.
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
        let applications = self.fabric.boot(host);
        let clock = SimClock::new(self.began, skew);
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

    /// Configures a database balancer on a host. Takes effect at the next start.
    pub fn configure_balancer(&mut self, index: usize, text: &str, setup: BalancerConfig) {
        self.hosts[index].balancers.insert(name(text), setup);
    }

    /// Makes a host's links read a PROXY header on connections from these sources. Takes effect at the next start.
    pub fn trust_proxies(&mut self, index: usize, sources: TrustedSources) {
        self.hosts[index].settings.proxy_protocol_from = sources;
    }

    /// Returns a host's configured failure domain. Changes take effect at the next start.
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
        host.disk = host.disk.for_next_process();
        host.settings.disks = Some(Arc::new(host.disk.clone()));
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
    /// Fails if the cluster cannot be created or the node does not start.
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

    /// Returns a running control node.
    #[must_use]
    pub fn control(&self) -> Option<&NodeHandle> {
        let controls = self.hosts.iter().filter(|host| host.role == Role::Control);
        controls.filter_map(|host| host.node.as_ref()).find(|node| node.service().is_some())
    }

    /// Proposes an action on any control node.
    ///
    /// # Errors
    /// Fails if the action is rejected or no control node is running.
    pub async fn propose(&self, action: Action) -> Result<Outcome, Refusal> {
        let nobody = || Refusal::new(code::CONTROL_UNREACHABLE, "no control node runs", "");
        let node = self.control().ok_or_else(nobody)?;
        node.service().ok_or_else(nobody)?.propose(action, None).await
    }

    /// Creates a one-time token.
    ///
    /// # Errors
    /// Fails if the request is rejected or no control node is running.
    pub async fn token(&mut self, role: Role, lifetime: Duration) -> Result<JoinSecret, String> {
        let secret = JoinSecret::generate(&SimEntropy::new(self.rng.random()));
        let expires = self.control().ok_or("no control node is running")?.context().clock.wall().after(lifetime);
        let action = Action::TokenCreate {
            token: secret.id(),
            verifier: VerifierBytes(secret.verifier().to_bytes()),
            roles: [role].into(),
            expires,
        };
        self.propose(action).await.map_err(|refusal| refusal.to_string())?;
        Ok(secret)
    }

    /// Starts enrolling a host with a token. The first seed address is deliberately unreachable. Several enrollments
    /// may run concurrently, and [`World::enrolled`] records the outcome.
    ///
    /// # Errors
    /// Fails if no cluster was created.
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

    /// Joins a host with a new token and starts its node.
    ///
    /// # Errors
    /// Fails if the host cannot join or its node does not start.
    pub async fn join(&mut self, index: usize) -> Result<(), String> {
        let secret = self.token(self.hosts[index].role, Duration::from_hours(1)).await?;
        let node = self.enrolment(index, secret)?.await.map_err(|error| error.to_string())?;
        self.enrolled(index, node);
        self.start(index).await
    }

    /// Starts a host's node from its disk.
    ///
    /// # Errors
    /// Fails if the node does not start.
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

    /// Recovers a stopped control node so that it continues alone, without the `lost` control nodes.
    ///
    /// # Errors
    /// Fails if the recovery is rejected.
    pub async fn go_on_alone(&mut self, index: usize, lost: &[&str]) -> Result<Recovered, String> {
        let (ports, settings) = self.boot(index);
        let databases = open(&ports, &settings)?;
        let lost = lost.iter().map(|name| (*name).to_owned()).collect();
        recovery::go_on_alone(&ports, &settings, &databases, &lost).await.map_err(|error| error.to_string())
    }

    /// Crashes a host. Every port fails immediately and unsynced writes are lost, and then its actors are killed.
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

    /// Kills a node's process. Its writes survive, and its sockets are closed.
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

    /// Returns the host whose node believes that it is the leader.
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

    /// Stops a node gracefully.
    pub async fn stop(&mut self, index: usize) {
        if let Some(node) = self.hosts[index].node.take() {
            node.stop().await;
        }
    }

    /// Certifies a control node and promotes it to a Raft voter.
    ///
    /// # Errors
    /// Fails if the node does not become a voter.
    pub async fn promote(&self, index: usize) -> Result<(), String> {
        let host = &self.hosts[index];
        let node = host.node.as_ref().ok_or("the node is not running")?;
        let service = node.service().ok_or("the node is not a control node")?;
        let authority = self.authority.as_ref().ok_or("no cluster was created")?;
        let keys = service.keys_to_certify().map_err(|refusal| refusal.to_string())?;
        let certificate = authority.certify(&keys, node.context().wall(), &SimEntropy::new(keys.node.0));
        let certificate = certificate.map_err(|error| error.to_string())?;
        service.certify(certificate).await.map_err(|refusal| refusal.to_string())?;
        let id = host.id.ok_or("the host has not joined")?;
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
