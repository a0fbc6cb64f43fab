//! Starts a node's actor tree from its ports and identity, and stops it gracefully or kills it.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, atomic::AtomicBool},
    time::Duration,
};

use postroad_cluster::{
    id::{Name, Role},
    node::{Certificate, Node, description::Description},
};
use postroad_core::{
    level::Level,
    supervision::{Exit, Restart},
    time::Clock,
};
use postroad_raft::{Consensus, ConsensusError, Options};
use postroad_runtime::{
    locks::lock,
    registry::{ActorRegistry, RuntimeContext},
    supervisor::{ActorTree, ChildSpec},
};
use postroad_store::{Databases, NodeStore};
use postroad_transport::{
    connection::CloseCode,
    endpoint::{Endpoint, InboundPeer},
    node_socket::CircuitEvent,
    tls::Protocol,
};
use tokio::sync::mpsc;

pub use self::error::StartError;
use self::sockets::Sockets;
use crate::{
    balancer::BalancerConfig,
    component::Reporter,
    components::{Components, Opened},
    context::{Connections, CurrentSnapshot, NodeContext, NodeHandover, STOPPING_REASON},
    control::{
        ControlContext, certificate,
        client::{ControlClient, ControlTransport},
        clock::follow_corrections,
        record_applied_entries, role, search, secret_keys,
        service::ControlService,
    },
    identity::{Credentials, IdentityError, NodeIdentity, count_boot},
    intake::Intake,
    keyring::Keyring,
    node::NodeHandler,
    ports::{
        FlooredClock, NodeSettings, Ports,
        replica::{FoundReplica, ReplicaRunner},
        sleep,
    },
    relay_call::RelayResponder,
    relays::{self, RelaysContext, accept_circuit, dispatch_events},
    snapshot,
    trace::TraceSpans,
};

mod error;
mod handover;
mod sockets;

/// A running node.
pub struct NodeHandle {
    components: Arc<Components>,
    service: Option<Arc<ControlService>>,
    role: Role,
    /// Whether the disk was too slow when the last handover was prepared.
    is_disk_stalled: AtomicBool,
    /// An async lock, so that a caller can stop waiting for the tree to exit without dropping the tree.
    root: tokio::sync::Mutex<Option<ActorTree>>,
    tasks: Tasks,
}

/// Tasks that are not actors, such as the accept loops. They stop with the node.
#[derive(Debug, Default)]
struct Tasks(Mutex<Vec<tokio::task::AbortHandle>>);

impl Tasks {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        lock(&self.0).push(tokio::spawn(task).abort_handle());
    }

    fn abort(&self) {
        for task in std::mem::take(&mut *lock(&self.0)) {
            task.abort();
        }
    }
}

/// Starts the node that `databases` belong to. `balancers` is this host's configuration for the database balancers that
/// the cluster may assign to it.
///
/// # Errors
/// Returns why the node did not start. Nothing is left running in that case.
pub async fn start(
    ports: Ports,
    settings: NodeSettings,
    balancers: BTreeMap<Name, BalancerConfig>,
    databases: Databases,
) -> Result<NodeHandle, StartError> {
    let mut identity = NodeIdentity::load(&databases.node)?;
    // Detect data from a later release before anything is written.
    postroad_raft::check_level(&databases.log, &databases.state, settings.release.level)?;
    let stored = snapshot::load(&databases.node, settings.release.level)?;
    let stored = stored.map(|held| held.protected_if(settings.is_protected));
    let clock = Arc::new(FlooredClock::new(&ports, &databases.node)?);
    self_certify(&mut identity, &clock, &ports, &databases.node)?;
    let keyring = Keyring::load(databases.node.clone(), identity.key(), Arc::clone(&ports.entropy))?;
    let boots = count_boot(&databases.node)?;
    let runtime = RuntimeContext::new(clock.clone(), Arc::clone(&ports.entropy), identity.name.as_str());
    let client = Arc::new(ControlClient::default());
    let consensus = if identity.roles.contains(&Role::Control) {
        Some(member(&ports, &settings, &identity, &databases, &client, &clock).await?)
    } else {
        // A former control node discards its copy of the replicated state.
        if databases.log.vote()?.is_some() {
            postroad_raft::forget_group(&databases.log, &databases.state).await.map_err(StartError::Consensus)?;
        }
        None
    };
    let credentials = Credentials::new(identity).map_err(IdentityError::from)?;
    let identity = credentials.stored();
    let sockets =
        Sockets { ports: &ports, settings: &settings, clock: &clock, credentials: &credentials, identity: &identity };
    let (socket, events, outbound) = sockets.outbound()?;
    let listening = sockets.listening()?;
    let node = Arc::new(NodeContext {
        me: identity.node,
        cluster: identity.cluster,
        name: identity.name,
        clock,
        entropy: ports.entropy,
        network: ports.network,
        handover: NodeHandover { port: ports.handover, intake: Intake::default() },
        io_runtime: ports.io_runtime,
        store: databases.node,
        settings,
        credentials,
        keyring,
        outbound: Arc::new(outbound),
        connections: Connections::default(),
        registry: runtime.registry.clone(),
        trace_spans: TraceSpans::default(),
        snapshot: CurrentSnapshot::new(stored),
    });
    if let Some(accepted) = node.snapshot() {
        node.credentials.trust.replace(node.anchors(&accepted));
    }
    let switch = listening.as_ref().map(|(_, switch)| Arc::clone(switch));
    let report_soon = Arc::default();
    let server_probes = ports.server_probes;
    let judging = consensus.clone();
    let alert_sender = ports.alert_sender;
    let replica_runner = ports.replica_runner.clone();
    let replicas = find_replicas(ports.replica_runner.as_deref()).await?;
    let recorded_data = match replica_runner.as_ref().and_then(|runner| runner.data()) {
        Some(host) => host.recorded().await.map_err(StartError::Replicas)?,
        None => Vec::new(),
    };
    let opened = Opened {
        boots,
        socket,
        switch,
        consensus,
        client,
        server_probes,
        judging,
        alert_sender,
        replica_runner,
        replicas,
        recorded_data,
        releases: ports.releases,
        acme: ports.acme,
        balancers,
        report_soon,
    };
    let components = Components::new(&node, opened);
    let answerer: Arc<dyn RelayResponder> = components.workload.clone();
    let _ = node.connections.relay_responder.set(Arc::downgrade(&answerer));
    run(node, runtime, components, events, listening.map(|(endpoint, _)| endpoint)).await
}

/// Finds the replicas that are already running on this host. This happens first, because each has a deadline.
async fn find_replicas(runner: Option<&dyn ReplicaRunner>) -> Result<Vec<FoundReplica>, StartError> {
    match runner {
        Some(runner) => runner.find().await.map_err(StartError::Replicas),
        None => Ok(Vec::new()),
    }
}

/// Renews a control node's certificate with its own issuing key. Other nodes reject an expired certificate, and after a
/// long outage of the whole cluster no other node could issue one.
fn self_certify(
    identity: &mut NodeIdentity,
    clock: &FlooredClock,
    ports: &Ports,
    store: &NodeStore,
) -> Result<(), StartError> {
    match certificate::issue_own(identity, clock.wall(), &*ports.entropy) {
        None => Ok(()),
        Some(Ok(chain)) => {
            identity.chain = chain;
            Ok(identity.save(store)?)
        }
        Some(Err(error)) => {
            tracing::error!(%error, "this control node cannot issue its own certificate: promote it again");
            Ok(())
        }
    }
}

/// Starts the actors and the other tasks.
async fn run(
    node: Arc<NodeContext>,
    runtime: RuntimeContext,
    components: Components,
    events: mpsc::Receiver<CircuitEvent>,
    listening: Option<Arc<Endpoint>>,
) -> Result<NodeHandle, StartError> {
    let components = Arc::new(components);
    let reporter: Arc<dyn Reporter> = components.clone();
    components.control.report_by(Arc::downgrade(&reporter));
    let control = Arc::clone(&components.control);
    let service = control.consensus.as_ref().map(|_| ControlService::new(Arc::clone(&control)));
    relays::flow::arriving::take_over(&components.relays);
    let root = tree(&node, runtime, &components).await?;
    let tasks = Tasks::default();
    tasks.spawn(dispatch_events(Arc::clone(&components.relays), events));
    tasks.spawn(accept_circuits(Arc::clone(&components.relays)));
    let role = role::stored(&node);
    tasks.spawn(persist_time(node));
    tasks.spawn(role::follow(Arc::clone(&control), role));
    tasks.spawn(follow_corrections(Arc::clone(&control)));
    tasks.spawn(secret_keys::keep(Arc::clone(&control)));
    if let Some(consensus) = control.consensus.clone() {
        tasks.spawn(search::announce(Arc::clone(&control)));
        tasks.spawn(record_applied_entries(Arc::clone(&control), consensus));
    }
    if let Some(endpoint) = listening {
        tasks.spawn(accept(endpoint, Arc::clone(&components.relays), control, service.clone()));
    }
    let is_disk_stalled = AtomicBool::new(false);
    Ok(NodeHandle { components, service, role, is_disk_stalled, root: tokio::sync::Mutex::new(Some(root)), tasks })
}

async fn member(
    ports: &Ports,
    settings: &NodeSettings,
    identity: &NodeIdentity,
    databases: &Databases,
    client: &Arc<ControlClient>,
    clock: &Arc<FlooredClock>,
) -> Result<Consensus, StartError> {
    let options = Options {
        me: identity.node,
        log: databases.log.clone(),
        state: databases.state.clone(),
        transport: Arc::new(ControlTransport(Arc::clone(client))),
        entropy: Arc::clone(&ports.entropy),
        clock: Arc::clone(clock) as Arc<dyn Clock>,
        observer: settings.observer.clone(),
        timeouts: settings.timeouts,
        retention: settings.retention,
        reads: settings.release.level,
    };
    Consensus::start(options).await.map_err(StartError::Consensus)
}

/// The node's actors, in the order in which they start.
async fn tree(
    node: &Arc<NodeContext>,
    runtime: RuntimeContext,
    components: &Arc<Components>,
) -> Result<ActorTree, StartError> {
    let mut children = components.children();
    let context = Arc::clone(node);
    let all = Arc::clone(components);
    children.push(ChildSpec::actor("self", Restart::Permanent, move |_| {
        let identity = context.credentials.identity.current();
        let described = identity.peer_identity();
        let certificate = Certificate { starts: described.starts, expires: described.expires };
        let accepted = context.snapshot().map(|accepted| Box::new((*accepted).clone()));
        let NodeSettings { advertised, domain, .. } = context.settings.clone();
        let behavior = Node::new(context.me, accepted, certificate, Description { advertised, domain });
        Ok((behavior, NodeHandler::new(Arc::clone(&context), Arc::clone(&all))))
    }));
    let name = node.name.clone();
    let failed = move |reason| tracing::error!(%name, reason, "the node's root supervisor gave up");
    ActorTree::start(runtime, "node", move |_| children, failed).await.map_err(StartError::Tree)
}

/// Accepts circuits that peers dial.
async fn accept_circuits(relays: Arc<RelaysContext>) {
    let outbound = Arc::clone(&relays.node.outbound);
    while let Some(accepted) = outbound.accept().await {
        if let InboundPeer::Peer(connection) = accepted {
            accept_circuit(&relays, connection);
        }
    }
}

/// Accepts sessions, control connections and joins.
async fn accept(
    endpoint: Arc<Endpoint>,
    relays: Arc<RelaysContext>,
    control: Arc<ControlContext>,
    service: Option<Arc<ControlService>>,
) {
    let mut serving = tokio::task::JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            Some(_) = serving.join_next() => continue,
            accepted = endpoint.accept() => accepted,
        };
        let Some(accepted) = accepted else { return };
        if let (InboundPeer::Peer(connection), Some(switch)) = (&accepted, &relays.switch) {
            switch.member_at(connection.peer().get().node, connection.remote_address());
        }
        match (accepted, &service) {
            (InboundPeer::Peer(connection), _) if connection.protocol() == Protocol::Relay => {
                serving.spawn(relays::service::serve(Arc::clone(&relays), connection));
            }
            (InboundPeer::Peer(connection), Some(service)) if connection.protocol() == Protocol::Control => {
                serving.spawn(Arc::clone(service).serve(connection));
            }
            (InboundPeer::Peer(connection), _) if connection.protocol() == Protocol::Directory => {
                serving.spawn(search::serve(Arc::clone(&control), connection));
            }
            (InboundPeer::Joiner(joiner), Some(service)) => {
                serving.spawn(Arc::clone(service).join(joiner));
            }
            // The endpoint accepts no protocol that the node's roles do not serve.
            _ => {}
        }
    }
}

/// Stores the time floor each minute.
async fn persist_time(node: Arc<NodeContext>) {
    loop {
        node.save_time();
        sleep(&*node.clock, Duration::from_mins(1)).await;
    }
}

impl fmt::Debug for NodeHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeHandle({:?})", self.context())
    }
}

impl NodeHandle {
    /// The context shared by all of the node's capabilities.
    pub fn context(&self) -> &Arc<NodeContext> {
        &self.components.control.node
    }

    /// The node's capabilities.
    pub fn components(&self) -> &Components {
        &self.components
    }

    /// The context shared by the relay, link and circuit actors.
    pub fn relays(&self) -> &Arc<RelaysContext> {
        &self.components.relays
    }

    /// The context shared by the control plane actors.
    pub fn control(&self) -> &Arc<ControlContext> {
        &self.components.control
    }

    /// The control service, on control nodes.
    pub const fn service(&self) -> Option<&Arc<ControlService>> {
        self.service.as_ref()
    }

    /// The highest format level on the node's disk.
    pub fn stored_level(&self) -> Result<Level, ConsensusError> {
        let consensus_level = self.control().consensus.as_ref().map(Consensus::stored_level).transpose()?;
        Ok(snapshot::stored_level(&self.context().store)?.max(consensus_level.unwrap_or_default()))
    }

    /// The node's actors.
    pub fn registry(&self) -> &ActorRegistry {
        &self.context().registry
    }

    /// Waits until the tree exits on its own, and returns the reason. [`NodeHandle::stop`] blocks until this future is
    /// dropped.
    pub async fn ended(&self) -> Exit {
        match self.root.lock().await.as_mut() {
            Some(root) => root.ended().await,
            None => std::future::pending().await,
        }
    }

    /// Stops the node gracefully: notifies peers, then stops the actors, the Raft member and the sockets, in that
    /// order.
    pub async fn stop(&self) {
        self.components.workload.finish_requests().await;
        self.components.announce_shutdown().await;
        let root = self.root.lock().await.take();
        if let Some(mut root) = root {
            root.stop().await;
        }
        self.components.stop().await;
        self.release();
        let node = self.context();
        node.outbound.close(CloseCode::Stopping, STOPPING_REASON);
        // Peers that receive the close do not have to wait for a timeout. One second is enough to deliver it.
        tokio::select! {
            biased;
            () = node.outbound.wait_idle() => {}
            () = sleep(&*node.clock, Duration::from_secs(1)) => {}
        }
        node.flush_store().await;
    }

    /// Terminates the node immediately, as a crash would. Nothing more is sent or stored.
    pub fn kill(&self) {
        self.registry().kill_all();
        self.release();
    }

    fn release(&self) {
        self.tasks.abort();
        self.components.release();
        self.context().connections.clear();
    }
}
