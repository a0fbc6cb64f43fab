//! What the actors of the control plane share on a node: its connections to control nodes, and its member of the Raft
//! group.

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

/// The most tunnels that begin at a node, pass it or end there. They leave most streams of a connection to requests.
pub(super) const TUNNELS_MAX: usize = CALLS_PER_PEER_MAX / 2;

/// Handles API requests that come over the control protocol.
pub trait ApiHandler: Send + Sync {
    /// Answers one request with a status and a JSON body.
    fn answer(
        &self,
        method: String,
        path: String,
        body: Vec<u8>,
    ) -> Pin<Box<dyn Future<Output = (u16, Vec<u8>)> + Send>>;

    /// Whether other nodes may request it: every member may read pages, control nodes may also act for their consoles.
    fn is_open_to_nodes(&self, method: &str, path: &str) -> bool;

    /// Whether of other members only operators and control nodes may read this page, which may hold secrets.
    fn is_for_operators(&self, path: &str) -> bool;

    /// Serves a stream from a control node, in a task of its own. By default it is closed.
    #[doc(hidden)]
    fn serve_tunnel(&self, _stream: Box<dyn PeerStream>) {}

    /// Reads a node's page with the last lines of its replica. By default there are none.
    #[doc(hidden)]
    fn last_output(&self, _node: NodeId, _workload: Name) -> Pin<Box<dyn Future<Output = Vec<String>> + Send>> {
        Box::pin(async { Vec::new() })
    }
}

/// What the actors of the control plane share.
pub struct ControlContext {
    /// What all capabilities of the node share.
    pub node: Arc<NodeContext>,
    /// The member of the Raft group, on control nodes.
    pub consensus: Option<Consensus>,
    /// Calls other control nodes.
    pub client: Arc<ControlClient>,
    /// The releases on this host.
    pub releases_here: Option<Arc<dyn ReleaseStore>>,
    /// Held while this control node fetches an archive for a plain node, and for a control node.
    pub(super) fetching_archive: [Arc<Semaphore>; 2],
    pub(super) tunnels: Arc<Semaphore>,
    connections: RwLock<BTreeMap<NodeId, Connection>>,
    api: OnceLock<Arc<dyn ApiHandler>>,
    reporter: OnceLock<Weak<dyn Reporter>>,
    /// Notified when the next report should not wait for its interval.
    pub(super) report_soon: Arc<Notify>,
    removed: Notify,
    /// The releases that this control node has heard of.
    pub(super) releases: Mutex<Releases>,
    /// The reports that this control node has to forward to the leader.
    pub(super) reports: ReportQueue,
    /// Through which control node a report of this node has last reached the leader, and when it was made.
    pub(super) last_delivery: Mutex<Option<(NodeId, MonotonicTime)>>,
    /// The hash of the last content that came with a digest, and that digest.
    pub(super) digest: Mutex<Option<([u8; 32], ContentDigest)>>,
    pub(super) pinning: UnauditedPinning,
    pub(super) role: RoleTaking,
}

/// How far this node has taken the role that its snapshot gives it.
#[derive(Default)]
pub(super) struct RoleTaking {
    /// Why it has not.
    pub(super) obstacle: Mutex<Option<String>>,
    /// Notified when it has stored another role.
    pub(super) stored: Notify,
}

/// The latest pinning of the control nodes' keys that the audit lacks.
#[derive(Default)]
pub(super) struct UnauditedPinning {
    /// Who has signed the snapshot that was refused.
    pub(super) signer: Mutex<Option<NodeId>>,
    pub(super) noted: Notify,
}

impl fmt::Debug for ControlContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ControlContext({:?})", self.node)
    }
}

impl ControlContext {
    /// The context of a node without a connection yet.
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
            role: RoleTaking::default(),
        });
        context.client.set_node(&context);
        context
    }

    /// The member of the Raft group once it has received the log; before its promotion a control node gets none.
    pub fn group(&self) -> Option<&Consensus> {
        self.consensus.as_ref().filter(|consensus| consensus.state().cluster.is_some())
    }

    /// The cluster's format level, as far as this node knows it. The level never falls, so an outdated one is safe to write.
    pub fn level(&self) -> Level {
        let of_snapshot = self.node.snapshot().map_or(Level::FIRST, |accepted| accepted.content.level);
        self.group().map_or(of_snapshot, |group| group.state().level)
    }

    /// The release of this node, and of those that report to this control node, or through others while it leads.
    pub fn announced(&self) -> Announcements {
        let mut announced = lock(&self.releases).announced(self.node.now());
        announced.insert(self.node.me, Announced::now(self.node.settings.release.clone()));
        announced
    }

    /// The last report of each node, if this node leads.
    pub(super) fn fleet_reports(&self) -> Option<BTreeMap<NodeId, FleetReport>> {
        self.consensus.as_ref().filter(|consensus| consensus.is_leader())?;
        let (leader, _) = addresses::leader(&self.node.registry)?.published()?;
        Some(leader.reports.iter().map(|(node, report)| (*node, FleetReport::clone(report))).collect_map())
    }

    /// The control nodes say that this node was removed from the cluster.
    pub(super) fn note_removal(&self) {
        self.removed.notify_one();
    }

    /// Waits until this node was removed from the cluster.
    pub async fn removed(&self) {
        self.removed.notified().await;
    }

    /// Sets what composes this node's reports; the first one stays.
    pub(crate) fn report_by(&self, reporter: Weak<dyn Reporter>) {
        let _ = self.reporter.set(reporter);
    }

    pub(super) fn reporter(&self) -> Option<Arc<dyn Reporter>> {
        self.reporter.get()?.upgrade()
    }

    /// Connections to control nodes that this node has dialled.
    pub fn connections(&self) -> BTreeMap<NodeId, Connection> {
        read(&self.connections).clone()
    }

    /// The address of each control node, with why it was not reached last.
    #[doc(hidden)]
    pub fn dial_failures(&self) -> Vec<String> {
        let state = crate::addresses::control(&self.node.registry).and_then(|handle| handle.published());
        let nodes = state.iter().flat_map(|(state, _)| state.nodes.values());
        nodes.map(|node| format!("{} ({})", node.address, node.failure.as_deref().unwrap_or("no answer yet"))).collect()
    }

    pub(super) fn connection_up(&self, node: NodeId, connection: Connection) {
        write(&self.connections).insert(node, connection);
    }

    pub(super) fn connection_down(&self, node: NodeId) {
        write(&self.connections).remove(&node);
    }

    /// Sets the handler of API requests that come over the control protocol; the first one stays.
    pub fn serve_api(&self, api: Arc<dyn ApiHandler>) {
        let _ = self.api.set(api);
    }

    pub(super) fn api(&self) -> Option<&Arc<dyn ApiHandler>> {
        self.api.get()
    }
}
