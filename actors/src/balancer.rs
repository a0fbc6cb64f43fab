//! The actors of the database balancer. One actor makes the routing decisions, and each database node has an actor that
//! probes it. Connections are plain tasks that read the latest decision.
//!
//! ```text
//! balancer              standalone, or in a node's tree as `balancers/NAME-N`
//! ├─ probers          ─ NODE-N     one per database node
//! └─ database         makes routing decisions; its tasks accept connections
//! ```

mod addresses;
mod cancel;
pub mod connections;
mod frontend;
mod handover;
mod memory;
pub mod probe;
mod prober;
pub mod role;
mod serve;
pub mod status;

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use postroad_cluster::{
    balancer::{
        database::{
            DatabaseBalancer, Effect, Event,
            prober::Prober,
            report::Report,
            settings::{Language, Port, Protocol, Settings},
            succession::Predecessor,
        },
        epochs::KnownEpochs,
        proxy_header::TrustedSources,
        stale_reads::StaleReads,
    },
    limits::CALL_TIMEOUT,
};
use postroad_core::{
    supervision::{Exit, Restart},
    time::{Clock, Entropy, MonotonicTime},
};
use postroad_runtime::{
    actor::EffectHandler,
    handle::{AskError, Handle, SendError},
    locks::lock,
    registry::{ActorRegistry, RuntimeContext},
    supervisor::{ActorTree, AddError, ChildSpec, SupervisorHandle},
};
use postroad_store::NodeStore;
use postroad_transport::{
    network::Network,
    splice::{SpliceTimeouts, Splicer},
};

use self::{
    connections::Connections, frontend::Frontend, memory::StateStore, probe::DatabaseProbes, prober::ProberHandler,
    status::BalancerStatus,
};
pub use crate::deprecated::in_balancer::*;
use crate::{
    intake::Intake,
    ports::{handover::Handover, sleep},
};

/// The handover port's key for the state and sockets (parcels) that a standalone balancer passes to the next worker. On
/// a node, the key is `balancer/NAME`.
const PARCEL_KIND: &str = "balancer";

type Me = Handle<DatabaseBalancer, Report>;

/// The nodes of a database cluster: addresses by id.
pub type Nodes = BTreeMap<String, String>;

/// A balancer's local configuration, excluding its node list.
#[derive(Clone, Debug)]
pub struct BalancerConfig {
    /// Creates the probe for each database node.
    pub probes: Arc<dyn DatabaseProbes>,
    /// The probe and routing settings.
    pub settings: Settings,
    /// The address of the write port.
    pub rw: SocketAddr,
    /// The address of the read port.
    pub ro: Option<SocketAddr>,
    /// The source address of connections to the database nodes.
    pub source: Option<IpAddr>,
    /// Whether a PROXY header tells the nodes who the client is.
    pub proxy_protocol: bool,
    /// Sources whose connections must start with a PROXY header.
    pub proxy_protocol_from: TrustedSources,
    /// The database's protocol.
    pub protocol: Protocol,
    /// The language of errors that clients get.
    pub language: Language,
    /// The maximum number of open connections.
    pub capacity: usize,
    /// How long a node may be stale before its read connections are closed. `None` means that they are never closed.
    pub stale_grace: Option<Duration>,
}

/// The options for starting a standalone balancer.
#[derive(Debug)]
pub struct Options {
    pub clock: Arc<dyn Clock>,
    /// The source of random numbers.
    pub entropy: Arc<dyn Entropy>,
    /// The source of sockets.
    pub network: Arc<dyn Network>,
    pub config: BalancerConfig,
    pub nodes: Nodes,
    /// The store for state that must survive a restart.
    pub store: Option<NodeStore>,
}

/// State shared by the actors and connections of one balancer.
#[derive(Debug)]
struct Shared {
    /// The path of its supervisor in the tree.
    path: String,
    clock: Arc<dyn Clock>,
    network: Arc<dyn Network>,
    config: BalancerConfig,
    memory: Option<StateStore>,
    /// The highest epochs that the balancers of the cluster have seen.
    agreed_epochs: Mutex<KnownEpochs>,
    connections: Arc<Connections>,
    splicer: Splicer,
    frontends: Vec<Arc<Frontend>>,
    started: MonotonicTime,
    /// The number of probers started so far, used to make their ids unique.
    probers: AtomicU64,
    intake: Intake,
    parcel_kind: String,
    /// The initial state of the `database` actor after a handover.
    successor: Mutex<Option<DatabaseBalancer>>,
    /// The state that the `database` actor saved for the next worker.
    final_state: Mutex<Option<Predecessor>>,
}

impl Shared {
    fn new(
        path: String,
        parcel_kind: String,
        clock: Arc<dyn Clock>,
        network: Arc<dyn Network>,
        config: BalancerConfig,
        memory: Option<StateStore>,
    ) -> Arc<Self> {
        let wanted = [(Port::Rw, Some(config.rw)), (Port::Ro, config.ro)];
        let frontends = wanted.into_iter().filter_map(|(port, address)| Some(Arc::new(Frontend::new(port, address?))));
        Arc::new(Self {
            path,
            splicer: Splicer::new(Arc::clone(&network), Arc::clone(&clock), SpliceTimeouts::default()),
            connections: Arc::new(Connections::new(config.capacity)),
            frontends: frontends.collect(),
            started: clock.now(),
            clock,
            network,
            config,
            memory,
            agreed_epochs: Mutex::default(),
            probers: AtomicU64::new(0),
            intake: Intake::default(),
            parcel_kind,
            successor: Mutex::default(),
            final_state: Mutex::default(),
        })
    }

    /// Creates the behavior from the persisted state and the node's snapshot, without any handover state.
    fn behavior(&self, nodes: Nodes) -> DatabaseBalancer {
        let memory = self.memory.as_ref().map_or_default(StateStore::load);
        let mut balancer = DatabaseBalancer::new(self.config.settings.clone(), nodes, memory);
        balancer.agree(lock(&self.agreed_epochs).clone());
        balancer
    }

    /// Returns the path of the `database` actor, which makes the routing decisions.
    fn database(&self) -> String {
        format!("{}/database", self.path)
    }

    fn frontend(&self, port: Port) -> Option<&Arc<Frontend>> {
        self.frontends.iter().find(|listener| listener.port == port)
    }
}

/// A handle to a running balancer, either standalone or part of a node.
#[derive(Debug)]
pub struct BalancerHandle {
    shared: Arc<Shared>,
    registry: ActorRegistry,
    /// The actor tree of a standalone balancer. The lock is async so that a caller can stop waiting for the tree to
    /// exit without dropping the tree.
    root: tokio::sync::Mutex<Option<ActorTree>>,
}

/// Why a standalone balancer did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port could not be opened.
    #[error("{} on {address}: {error}", .port.as_str())]
    Port { port: Port, address: SocketAddr, error: io::Error },
    /// The actors did not start.
    #[error("{0}")]
    Tree(String),
}

/// Starts a standalone balancer and adopts the connections that the previous worker left in `handover`.
///
/// # Errors
/// See [`StartError`]. If a port cannot be opened, the connections stay in `handover` for another worker.
pub async fn start_after(options: Options, handover: &dyn Handover) -> Result<BalancerHandle, StartError> {
    let clock = Arc::clone(&options.clock);
    let network = Arc::clone(&options.network);
    let memory = options.store.map(StateStore::standalone);
    let shared = Shared::new("balancer".to_owned(), PARCEL_KIND.to_owned(), clock, network, options.config, memory);
    for listener in &shared.frontends {
        let port = listener.port;
        let address = listener.address();
        listener.open(&*options.network).map_err(|error| StartError::Port { port, address, error })?;
    }
    shared.take_over(handover, &options.nodes);
    let context = RuntimeContext::new(options.clock, options.entropy, "balancer");
    let registry = context.registry.clone();
    let children = children(&shared, options.nodes);
    let failed = |reason| tracing::error!(reason, "the balancer's root supervisor gave up");
    let root = ActorTree::start(context, "balancer", move |_| children, failed).await.map_err(StartError::Tree)?;
    Ok(BalancerHandle { shared, registry, root: tokio::sync::Mutex::new(Some(root)) })
}

/// The balancer's actors, in the order in which they start.
fn children(shared: &Arc<Shared>, nodes: Nodes) -> Vec<ChildSpec> {
    let child_shared = Arc::clone(shared);
    // A restarted balancer starts with its most recent node list.
    let listed = Arc::new(Mutex::new(nodes));
    vec![
        ChildSpec::supervisor("probers", Restart::Permanent, |_| Vec::new()),
        ChildSpec::actor("database", Restart::Permanent, move |_| {
            let nodes = lock(&listed).clone();
            let handler = DatabaseHandler {
                shared: Arc::clone(&child_shared),
                listed: Arc::clone(&listed),
                probers: BTreeMap::new(),
            };
            let successor = lock(&child_shared.successor).take();
            let mut balancer = successor.unwrap_or_else(|| child_shared.behavior(nodes));
            balancer.agree(lock(&child_shared.agreed_epochs).clone());
            Ok((balancer, handler))
        }),
    ]
}

/// Carries out the balancer's effects.
struct DatabaseHandler {
    shared: Arc<Shared>,
    listed: Arc<Mutex<Nodes>>,
    /// The address and the child id of each node's prober.
    probers: BTreeMap<String, (String, String)>,
}

impl DatabaseHandler {
    /// Adds and removes probers to match `nodes`.
    fn watch(&mut self, nodes: Nodes, me: &Me) -> Result<(), AddError> {
        lock(&self.listed).clone_from(&nodes);
        let path = format!("{}/probers", self.shared.path);
        let supervisor = me.registry().and_then(|registry| SupervisorHandle::find(&registry, &path));
        let supervisor = supervisor.ok_or_else(|| SendError::Down { path: path.into() })?;
        self.probers.retain(|node, (address, _)| nodes.get(node) == Some(address));
        // This also removes probers left by an earlier incarnation of the actor.
        let current_children: Vec<&String> = self.probers.values().map(|(_, child)| child).collect();
        for child in supervisor.children().iter().filter(|child| !current_children.contains(child)) {
            supervisor.remove(child)?;
        }
        for (node, address) in nodes {
            if self.probers.contains_key(&node) {
                continue;
            }
            let child = format!("{node}-{}", self.shared.probers.fetch_add(1, Ordering::Relaxed));
            let shared = Arc::clone(&self.shared);
            let node_name = node.clone();
            let node_address = address.clone();
            supervisor.add_actor(&child, Restart::Permanent, move |_| {
                let prober = Prober::new(node_name.clone(), node_address.clone(), &shared.config.settings);
                Ok((prober, ProberHandler::new(&shared, node_name.clone(), node_address.clone())))
            })?;
            self.probers.insert(node, (address, child));
        }
        Ok(())
    }

    fn close_writes(&self, but: Option<&str>, why: &str) {
        let closed = self.shared.connections.close_writes(but);
        if closed > 0 {
            tracing::info!("closed {closed} write connections: {why}");
        }
    }
}

impl EffectHandler<DatabaseBalancer> for DatabaseHandler {
    type Reply = Report;

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::SetProbedNodes { nodes } => {
                if let Err(error) = self.watch(nodes, me) {
                    me.fail(error.to_string());
                }
            }
            Effect::Remember { memory } => {
                if let Some(store) = &self.shared.memory {
                    store.save(&memory);
                }
            }
            Effect::Route { routing } => {
                if let Ok(primary) = &routing.write {
                    self.shared.config.probes.set_primary(&primary.node);
                }
                self.shared.connections.route(*routing);
            }
            Effect::CloseWrites { but, why } => self.close_writes(but.as_deref(), &why),
            Effect::ExpireAt { at } => me.set_timer(at, 0, Event::EvidenceExpired),
            Effect::Log { line } if line.is_warning() => tracing::warn!("{line}"),
            Effect::Log { line } => tracing::info!("{line}"),
            Effect::Leave { predecessor } => *lock(&self.shared.final_state) = Some(*predecessor),
            Effect::Reply { reply, report } => {
                // The caller may have stopped waiting.
                me.reply(reply, *report);
            }
        }
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        for listener in &self.shared.frontends {
            me.spawn(serve::accept(Arc::clone(&self.shared), Arc::clone(listener)));
        }
        if let Some(grace) = self.shared.config.stale_grace {
            me.spawn(close_stale_reads(Arc::clone(&self.shared), me.clone(), grace));
        }
        Some(Event::Started)
    }
}

/// Closes the read connections to database nodes that have been stale for longer than `grace`. It checks once per probe
/// period, because only a probe measures the lag.
async fn close_stale_reads(shared: Arc<Shared>, me: Me, grace: Duration) {
    let mut stale = StaleReads::default();
    loop {
        sleep(&*shared.clock, Duration::from_millis(shared.config.settings.period_ms)).await;
        let Some((balancer, _)) = me.published() else { continue };
        for (node, why) in stale.find_overdue(shared.clock.now(), &balancer, grace) {
            let closed = shared.connections.close_reads(&node);
            if closed > 0 {
                tracing::warn!("closed {closed} read connections to {node}: {why}");
            }
        }
    }
}

impl BalancerHandle {
    fn database(&self) -> Option<Me> {
        self.registry.find(&self.shared.database())
    }

    fn down(&self) -> SendError {
        SendError::Down { path: self.shared.database().into() }
    }

    /// The address of the write port.
    pub fn rw(&self) -> SocketAddr {
        self.shared.frontend(Port::Rw).map_or(self.shared.config.rw, |listener| listener.address())
    }

    /// The address of the read port.
    pub fn ro(&self) -> Option<SocketAddr> {
        self.shared.frontend(Port::Ro).map(|listener| listener.address())
    }

    /// The open connections.
    pub fn connections(&self) -> &Arc<Connections> {
        &self.shared.connections
    }

    /// The registry with the balancer's actors.
    pub const fn registry(&self) -> &ActorRegistry {
        &self.registry
    }

    /// Replaces the node list without closing any connection (DB-44).
    ///
    /// # Errors
    /// Fails if the balancer has stopped.
    pub fn set_nodes(&self, nodes: Nodes) -> Result<(), SendError> {
        self.database().ok_or_else(|| self.down())?.send(Event::Nodes { nodes })
    }

    /// Gives this balancer the highest database epochs that any balancer of the cluster has seen.
    fn set_agreed_epochs(&self, epochs: &KnownEpochs) {
        let changed = core::mem::replace(&mut *lock(&self.shared.agreed_epochs), epochs.clone()) != *epochs;
        // If the actor is restarting, it reads the epochs from `shared` when it starts.
        if let Some(database) = self.database()
            && changed
        {
            let _ = database.send(Event::Agreed { epochs: epochs.clone() });
        }
    }

    /// The database epochs that this balancer has seen, and that the cluster has not agreed on yet.
    fn epochs_to_propose(&self) -> KnownEpochs {
        let published = self.database().and_then(|database| database.published());
        published.map_or_default(|(database, _)| database.unagreed(self.shared.clock.now()))
    }

    /// Returns the balancer's status.
    ///
    /// # Errors
    /// Fails if the `database` actor does not reply.
    pub async fn status(&self) -> Result<BalancerStatus, AskError> {
        let database = self.database().ok_or_else(|| self.down())?;
        let report = database.ask(CALL_TIMEOUT, |reply| Event::Asked { reply }).await?;
        Ok(status::collect(&self.shared, report))
    }

    /// The last published state, available even while the actor is stuck. `None` before its first turn.
    pub fn published(&self) -> Option<BalancerStatus> {
        let (database, _) = self.database()?.published()?;
        Some(status::collect(&self.shared, database.report(self.shared.clock.now())))
    }

    /// Waits until a standalone balancer exits on its own, and returns the reason.
    pub async fn ended(&self) -> Exit {
        match self.root.lock().await.as_mut() {
            Some(root) => root.ended().await,
            None => std::future::pending().await,
        }
    }

    /// Stops accepting connections, then closes all open connections.
    pub async fn stop(&self) {
        let root = self.root.lock().await.take();
        if let Some(mut root) = root {
            root.stop().await;
        }
        self.end();
    }

    /// Permanently closes the ports and resets all connections.
    fn end(&self) {
        for listener in &self.shared.frontends {
            listener.close();
        }
        self.shared.connections.abort();
    }

    /// Stops a standalone balancer immediately, as a crash would.
    pub fn kill(&self) {
        self.registry.kill_all();
        self.end();
    }
}
