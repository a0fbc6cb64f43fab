//! Defines the state shared by a node's control plane actors, including its connections to control nodes and its member
//! of the Raft group.

use std::{
    collections::BTreeMap,
    fmt,
    pin::Pin,
    sync::{Arc, Mutex, OnceLock, RwLock, Weak},
};

use postroad_cluster::{
    control::{
        releases::{Announced, Announcements, Releases},
        wire::update::ContentDigest,
    },
    id::{Name, NodeId},
    limits::CALLS_PER_PEER_MAX,
    report::FleetReport,
};
use postroad_core::{collect::Collect, level::Level, time::MonotonicTime};
use postroad_raft::Consensus;
use postroad_runtime::locks::{lock, read, write};
use postroad_transport::connection::Connection;
use tokio::sync::{Notify, Semaphore};

use super::{client::ControlClient, reports::ReportQueue};
use crate::{
    addresses,
    component::Reporter,
    context::NodeContext,
    ports::{links::PeerStream, release::ReleaseStore},
};

/// The maximum number of tunnels that start at, pass through or end at a node. The limit leaves most of a connection's
/// streams for requests.
pub(super) const TUNNELS_MAX: usize = CALLS_PER_PEER_MAX / 2;

/// Handles API requests that come over the control protocol.
pub trait ApiHandler: Send + Sync {
    /// Handles one request, and returns a status and a JSON body.
    fn answer(
        &self,
        method: String,
        path: String,
        body: Vec<u8>,
    ) -> Pin<Box<dyn Future<Output = (u16, Vec<u8>)> + Send>>;

    /// Whether other nodes may make this request. Any member may read pages, and control nodes may also run actions for
    /// their consoles.
    fn is_open_to_nodes(&self, method: &str, path: &str) -> bool;

    /// Whether remote access to this page is limited to operators and control nodes, because it may contain secrets.
    fn is_for_operators(&self, path: &str) -> bool;

    /// Serves a stream from a control node in its own task. The default implementation closes the stream.
    #[doc(hidden)]
    fn serve_tunnel(&self, _stream: Box<dyn PeerStream>) {}

    /// Fetches the last lines of output of a workload's replica on a node. The default implementation returns none.
    #[doc(hidden)]
    fn last_output(&self, _node: NodeId, _workload: Name) -> Pin<Box<dyn Future<Output = Vec<String>> + Send>> {
        Box::pin(async { Vec::new() })
    }
}

/// The state shared by the control plane actors.
pub struct ControlContext {
    /// The state shared by all capabilities of the node.
    pub node: Arc<NodeContext>,
    /// The member of the Raft group, on control nodes.
    pub consensus: Option<Consensus>,
    /// Calls other control nodes.
    pub client: Arc<ControlClient>,
    /// The releases on this host.
    pub releases_here: Option<Arc<dyn ReleaseStore>>,
    /// The permits for fetching an archive on behalf of a plain node (index 0) and a control node (index 1).
    pub(super) fetching_archive: [Arc<Semaphore>; 2],
    pub(super) tunnels: Arc<Semaphore>,
    connections: RwLock<BTreeMap<NodeId, Connection>>,
    api: OnceLock<Arc<dyn ApiHandler>>,
    reporter: OnceLock<Weak<dyn Reporter>>,
    /// Notified when the next report should be sent early.
    pub(super) report_soon: Arc<Notify>,
    removed: Notify,
    /// The release announcements that this control node has received.
    pub(super) releases: Mutex<Releases>,
    /// The reports that this control node has to forward to the leader.
    pub(super) reports: ReportQueue,
    /// The control node through which this node's last report reached the leader, and when that report was made.
    pub(super) last_delivery: Mutex<Option<(NodeId, MonotonicTime)>>,
    /// The hash of the last content that came with a digest, and that digest.
    pub(super) digest: Mutex<Option<([u8; 32], ContentDigest)>>,
    pub(super) pinning: UnauditedPinning,
    pub(super) role: RoleChange,
}

/// This node's progress in adopting the role from its snapshot.
#[derive(Default)]
pub(super) struct RoleChange {
    /// Why the role has not been adopted yet.
    pub(super) obstacle: Mutex<Option<String>>,
    /// Notified when a new role has been stored.
    pub(super) stored: Notify,
}

/// The latest pinning of the control nodes' keys that has not been audited yet.
#[derive(Default)]
pub(super) struct UnauditedPinning {
    /// The signer of the rejected snapshot.
    pub(super) signer: Mutex<Option<NodeId>>,
    pub(super) noted: Notify,
}

impl fmt::Debug for ControlContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ControlContext({:?})", self.node)
    }
}

impl ControlContext {
    /// Creates a context with no connections.
    pub(crate) fn new(
        node: Arc<NodeContext>,
        consensus: Option<Consensus>,
        client: Arc<ControlClient>,
        releases_here: Option<Arc<dyn ReleaseStore>>,
        report_soon: Arc<Notify>,
    ) -> Arc<Self> {
        let context = Arc::new(Self {
            node,
            consensus,
            client,
            releases_here,
            fetching_archive: [1; 2].map(Semaphore::new).map(Arc::new),
            tunnels: Arc::new(Semaphore::new(TUNNELS_MAX)),
            connections: RwLock::default(),
            api: OnceLock::new(),
            reporter: OnceLock::new(),
            report_soon,
            removed: Notify::new(),
            releases: Mutex::default(),
            reports: ReportQueue::default(),
            last_delivery: Mutex::default(),
            digest: Mutex::default(),
            pinning: UnauditedPinning::default(),
            role: RoleChange::default(),
        });
        context.client.set_node(&context);
        context
    }

    /// Returns the Raft member once it has received the log. A control node receives no log before it is promoted.
    pub fn group(&self) -> Option<&Consensus> {
        self.consensus.as_ref().filter(|consensus| consensus.state().cluster.is_some())
    }

    /// The cluster's format level, as far as this node knows. The level never decreases, so it is safe to write at an
    /// outdated one.
    pub fn level(&self) -> Level {
        let snapshot_level = self.node.snapshot().map_or(Level::FIRST, |accepted| accepted.content.level);
        self.group().map_or(snapshot_level, |group| group.state().level)
    }

    /// Returns the releases of this node and of the nodes that report to it. On the leader, that includes nodes that
    /// report through other control nodes.
    pub fn announced(&self) -> Announcements {
        let mut announced = lock(&self.releases).announced(self.node.now());
        announced.insert(self.node.me, Announced::now(self.node.settings.release.clone()));
        announced
    }

    /// Returns each node's latest report, if this node is the leader.
    pub(super) fn fleet_reports(&self) -> Option<BTreeMap<NodeId, FleetReport>> {
        self.consensus.as_ref().filter(|consensus| consensus.is_leader())?;
        let (leader, _) = addresses::leader(&self.node.registry)?.published()?;
        Some(leader.reports.iter().map(|(node, report)| (*node, FleetReport::clone(report))).collect_map())
    }

    /// Signals that the control nodes say this node was removed from the cluster.
    pub(super) fn note_removal(&self) {
        self.removed.notify_one();
    }

    /// Waits until this node is removed from the cluster.
    pub async fn removed(&self) {
        self.removed.notified().await;
    }

    /// Sets the source of this node's reports. Only the first call has an effect.
    pub(crate) fn report_by(&self, reporter: Weak<dyn Reporter>) {
        let _ = self.reporter.set(reporter);
    }

    pub(super) fn reporter(&self) -> Option<Arc<dyn Reporter>> {
        self.reporter.get()?.upgrade()
    }

    /// Connections to control nodes that this node has dialed.
    pub fn connections(&self) -> BTreeMap<NodeId, Connection> {
        read(&self.connections).clone()
    }

    /// Lists each control node's address with its last dial error.
    #[doc(hidden)]
    pub fn dial_failures(&self) -> Vec<String> {
        let state = crate::addresses::control(&self.node.registry).and_then(|handle| handle.published());
        let nodes = state.iter().flat_map(|(state, _)| state.nodes.values());
        nodes
            .map(|node| format!("{} ({})", node.address, node.failure.as_deref().unwrap_or("no response yet")))
            .collect()
    }

    pub(super) fn connection_up(&self, node: NodeId, connection: Connection) {
        write(&self.connections).insert(node, connection);
    }

    pub(super) fn connection_down(&self, node: NodeId) {
        write(&self.connections).remove(&node);
    }

    /// Sets the handler for API requests that arrive over the control protocol. Only the first call has an effect.
    pub fn serve_api(&self, api: Arc<dyn ApiHandler>) {
        let _ = self.api.set(api);
    }

    pub(super) fn api(&self) -> Option<&Arc<dyn ApiHandler>> {
        self.api.get()
    }
}
