//! Routes connections to workloads: selects the replica for each connection, and decides whether the local replica may
//! accept it.
//!
//! For a workload with a lease, the voters know which node runs the only replica, and a majority of them determines
//! where connections go. With several replicas, [`postroad_cluster::workload::choice`] determines which is tried first.
//! A node connects to its replica only while the replica may serve, and confirms this before it receives any
//! application data. Any failure up to that point is retried.
//!
//! - `connect`: connects to a replica
//! - [`stream`]: does the same for requests that this process proxies itself
//! - `listeners`: the ingress actor
//! - `forward`: the retry loop for a request, which follows its `http_route`
//! - [`pool`]: idle connections for those requests
//! - `guard`: admits each request on a pooled connection, on the replica's node
//! - `follow`: detects that a replica has moved or is lost
//! - `places`: which node runs each leased replica
//! - `loads`: the connection count of each replica
//! - `answers`: response statistics of replicas on trial
//! - `outcomes`, `outcome_table`: detects addresses that keep failing for their clients
//! - `closed`: detects addresses that cannot work
//! - `checks`, `check_table`: checks whether HTTP addresses are online
//! - `peers`: the links and image sources of containers
//! - `images`: the streams on which this node serves images
//! - [`requests`]: whether this process accepts HTTP requests, and their response counts

mod answers;
mod check_table;
#[doc(hidden)]
pub mod checks;
mod closed;
mod connect;
mod follow;
#[doc(hidden)]
pub mod forward;
mod guard;
mod http_route;
mod images;
#[doc(hidden)]
pub mod ingress_load;
#[doc(hidden)]
pub mod listeners;
mod loads;
mod outcome_table;
mod outcomes;
pub(super) mod peers;
mod places;
pub mod pool;
pub mod requests;
pub mod stream;

use std::{
    collections::BTreeMap,
    fmt,
    net::SocketAddr,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

#[doc(hidden)]
pub use postroad_api::types::hosts::IngressSetup;
use postroad_cluster::{
    id::{BackendId, LinkId, Name, NodeId},
    workload::{
        placement::Phase,
        replacement::Replacements,
        view::{TargetsView, WorkloadView},
    },
};
use postroad_core::time::MonotonicTime;
use postroad_runtime::locks::lock;
use postroad_transport::{
    flow::{FlowCounters, FlowEnd},
    network::{Pending, TcpStream},
};
use tokio::sync::Notify;

use self::{
    answers::ResponseCounts, check_table::AddressChecks, images::ImageStreams, loads::ReplicaLoads,
    outcome_table::Outcomes, peers::Peers, places::ReplicaPlaces, requests::HttpRequests,
};
use super::replicas::{Replicas, Serving};
use crate::{
    addresses,
    context::NodeContext,
    ports::{links::PeerStream, sleep},
    relay_call::RelayCaller,
    routed_link::{BoxFuture, LinkCarrier, LinkRouter, OwnLink, RoutedFlow, SharedListener},
};

/// How long the HTTP ports may take to open. They open shortly after the node starts.
const HTTP_WAIT: Duration = Duration::from_secs(2);

/// Routes this node's connections to workloads.
pub struct Routing {
    node: Arc<NodeContext>,
    voters: Arc<dyn RelayCaller>,
    links: Arc<dyn LinkCarrier>,
    /// The replicas on this node.
    local: Arc<Replicas>,
    peers: Peers,
    image_streams: ImageStreams,
    started: MonotonicTime,
    places: ReplicaPlaces,
    replacements: Mutex<Replacements>,
    checks: AddressChecks,
    loads: Arc<ReplicaLoads>,
    outcomes: Outcomes,
    pub(super) answers: Arc<ResponseCounts>,
    /// The HTTP requests that this process proxies to workloads.
    pub requests: HttpRequests,
    /// Set by the host's ingress when it starts.
    #[doc(hidden)]
    pub ingress_setup: OnceLock<IngressSetup>,
    #[doc(hidden)]
    pub ingress_load: OnceLock<Box<dyn ingress_load::IngressLoad>>,
}

impl fmt::Debug for Routing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Routing({:?})", self.node)
    }
}

impl Routing {
    pub(super) fn new(
        node: Arc<NodeContext>,
        voters: Arc<dyn RelayCaller>,
        links: Arc<dyn LinkCarrier>,
        local: Arc<Replicas>,
        peers: Peers,
        report_soon: Arc<Notify>,
    ) -> Arc<Self> {
        let started = node.now();
        let (image_streams, places, loads, requests) = Default::default();
        let response_counts = ResponseCounts::new(report_soon);
        let routing = Arc::new(Self {
            node,
            voters,
            links,
            local,
            peers,
            image_streams,
            started,
            places,
            replacements: Mutex::default(),
            checks: AddressChecks::default(),
            loads,
            outcomes: Outcomes::default(),
            answers: response_counts,
            requests,
            ingress_setup: OnceLock::new(),
            ingress_load: OnceLock::new(),
        });
        let router: Arc<dyn LinkRouter> = routing.clone();
        routing.links.set_router(Arc::downgrade(&router));
        routing
    }

    /// Forgets the workloads to which this node no longer has a link.
    pub(super) fn forget_removed(&self) {
        let exists = |own| self.links.own_link(own).is_some();
        self.places.retain(exists);
        self.loads.retain(exists);
        self.forget_checks();
    }

    /// Notes the workloads whose replicas a new snapshot replaces.
    pub(super) fn follow_replacements(&self, before: &WorkloadView, after: &WorkloadView) {
        lock(&self.replacements).follow(self.node.now(), &before.orders, &after.orders);
    }

    /// Completes once a planned replacement no longer extends the wait of a request that arrived at this time.
    async fn wait_for_replacement(&self, workload: &Name, arrived: MonotonicTime) {
        while lock(&self.replacements).keeps_waiting(workload, arrived, self.node.now()) {
            sleep(&*self.node.clock, Duration::from_secs(1)).await;
        }
    }

    /// The workloads whose containers on this node cannot reach one of their links, each with the reason.
    pub(super) fn unlinked(&self) -> BTreeMap<Name, String> {
        self.peers.failures()
    }

    /// Whether the HTTP ports are open, or why not. `None` while they may still open.
    fn http_opened(&self) -> Option<Result<(), String>> {
        let is_due = self.node.now().duration_since(self.started) >= HTTP_WAIT;
        Some(self.requests.accepts()).filter(|accepts| accepts.is_ok() || is_due)
    }

    /// Whether this node accepts connections or requests for the workload at an address of its host.
    fn is_consumer(&self, own: &OwnLink) -> bool {
        own.has_port || self.node.snapshot().is_some_and(|known| known.content.workloads.routes.contains_key(&own.name))
    }

    /// The local replica that may currently get a connection or request for a backend. This also detects a lease that
    /// expired while the host was suspended, before the outdated replica gets traffic (AV-52).
    fn serving(&self, name: &Name, backend: BackendId) -> Option<Serving> {
        // Ask the replica table first, because the actors' published states lag behind, and an unhealthy replica must
        // stop getting traffic immediately.
        let serving = self.local.serving(name, backend)?;
        self.is_placed(name).then_some(serving)
    }

    fn is_placed(&self, name: &Name) -> bool {
        let registry = &self.node.registry;
        let placement = addresses::placement(registry, name).and_then(|placement| placement.published());
        let claimant = || addresses::claimant(registry, name).and_then(|claimant| claimant.published());
        // A running placement is enough, because the replica table decides whether the replica serves. A project can
        // serve from its old containers before any check of its new version has passed.
        placement.is_some_and(|(placement, _)| placement.serves() || matches!(placement.phase, Phase::Running(_)))
            || claimant().is_some_and(|(claimant, _)| claimant.may_serve(self.node.now()))
    }

    /// Connects to a backend of the local replica, if it may currently get connections. `address` contains the
    /// workload's own port.
    fn connect_to_local(&self, name: &Name, address: &str, backend: BackendId) -> Option<Pending<TcpStream>> {
        let port = address.parse::<SocketAddr>().ok()?.port();
        if !self.is_placed(name) {
            return None;
        }
        self.local.connect(name, backend, port)
    }

    /// A workload's replicas according to this node's snapshot, plus its activated spares. `None` if a lease decides
    /// which node runs it.
    fn replicas(&self, workload: &Name) -> Option<TargetsView> {
        let mut replicas = self.node.snapshot()?.content.workloads.targets.get(workload)?.clone();
        replicas.nodes.extend(self.places.stand_ins(workload));
        Some(replicas)
    }
}

impl LinkRouter for Routing {
    fn connect_here(&self, name: &Name, address: &str) -> Option<Pending<TcpStream>> {
        self.connect_to_local(name, address, BackendId::MAIN)
    }

    fn connect_for_requests_here(
        self: Arc<Self>,
        name: &Name,
        address: &str,
        backend: BackendId,
    ) -> Option<Pending<TcpStream>> {
        // If a deployment switches to its other replica between these two calls, the connection's second request is
        // rejected.
        let serving = self.serving(name, backend)?;
        let connecting = self.connect_to_local(name, address, backend)?;
        let routing = Arc::downgrade(&self);
        let name = name.clone();
        Some(Box::pin(async move { Ok(guard::guard(routing, name, backend, serving, connecting.await?)) }))
    }

    fn serve_transfer<'a>(
        &'a self,
        link: LinkId,
        name: &'a Name,
        peer: NodeId,
        stream: Box<dyn PeerStream>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(_admitted) = self.image_streams.admit(peer) else { return };
            if link.carries_data() {
                self.local.take_copy(link, name, peer, stream).await;
            } else {
                self.local.serve_images(name, peer, stream).await;
            }
        })
    }

    fn carry<'a>(
        &'a self,
        flow: &'a dyn RoutedFlow,
        own: OwnLink,
        tcp: TcpStream,
        counters: Arc<FlowCounters>,
    ) -> BoxFuture<'a, Result<FlowEnd, String>> {
        Box::pin(connect::carry(self, flow, own, tcp, counters))
    }

    fn count_flow(&self, own: LinkId, peer: NodeId) -> Box<dyn Send> {
        Box::new(self.loads.count(own, peer))
    }

    fn adopt_here(&self, name: &Name, tcp: TcpStream) -> TcpStream {
        self.local.count_again(name, tcp)
    }

    fn follow(self: Arc<Self>, own: LinkId) -> BoxFuture<'static, ()> {
        Box::pin(follow::follow(self, own))
    }

    fn targets(&self, own: LinkId) -> Vec<NodeId> {
        match self.places.get(own).node {
            Some(node) => vec![node],
            None => self.loads.get(own).into_iter().filter(|(_, load)| load.open > 0).map(|(node, _)| node).collect(),
        }
    }

    fn shared_listener(&self, own: LinkId) -> Option<SharedListener> {
        let accepted = self.node.snapshot()?;
        let view = &accepted.content.workloads;
        let routes = view.routes.values().chain(view.link_routes.values()).find(|routes| routes.own == own)?;
        Some(SharedListener { addresses: routes.to_string(), opened: self.http_accepting() })
    }
}
