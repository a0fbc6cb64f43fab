//! The connectivity that this node provides to replicas: access to links, and streams to the hosts that have images or
//! receive copies.

use std::{
    collections::BTreeMap,
    fmt,
    future::{pending, ready},
    io,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use postroad_cluster::{
    id::{LinkId, Name, NodeId, Version},
    limits::REASON_BYTES_MAX,
    printable::shortened,
    workload::view::ReplicaView,
};
use postroad_core::collect::{Collect, StableSort};
use postroad_runtime::locks::lock;
use postroad_transport::network::{Pending, TcpListener, TcpStream};
use tokio::runtime::Handle;

use crate::{
    context::NodeContext,
    ports::{
        links::{ImagePeers, LinkGateway, PeerStream, ReplicaLinks},
        sleep,
    },
    routed_link::{BoxFuture, LinkCarrier},
};

/// How long a host may take to accept a stream. Another host may also have the images, and a preparation is retried
/// anyway.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The delay between attempts to open a stream for a copy. The relays may learn of a new link slightly later than its
/// endpoints.
const REOPEN_INTERVAL: Duration = Duration::from_millis(250);

/// Creates handles that hold only weak references to the node, because a replica outlives its node.
#[derive(Clone)]
pub(crate) struct Peers {
    node: Weak<NodeContext>,
    carrier: Weak<dyn LinkCarrier>,
    runtime: Handle,
    gateways: Arc<Mutex<Vec<Weak<Gateway>>>>,
}

/// Handles the links and image transfers of one workload.
struct Gateway {
    peers: Peers,
    workload: Name,
    failure: Mutex<Option<String>>,
}

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Gateway({})", self.workload)
    }
}

impl Peers {
    pub(crate) fn new(node: &Arc<NodeContext>, carrier: &Arc<dyn LinkCarrier>) -> Self {
        let runtime = node.io_runtime.clone();
        let gateways = Arc::default();
        Self { node: Arc::downgrade(node), carrier: Arc::downgrade(carrier), runtime, gateways }
    }

    /// The links of one replica.
    pub(crate) fn links(&self, workload: &Name, replica: &ReplicaView) -> ReplicaLinks {
        let gateway = self.gateway(workload);
        let mut gateways = lock(&self.gateways);
        gateways.retain(|gateway| gateway.strong_count() > 0);
        gateways.push(Arc::downgrade(&gateway));
        ReplicaLinks { ports: replica.links.clone(), aliases: replica.aliases.clone(), gateway: Some(gateway) }
    }

    pub(crate) fn images(&self, workload: &Name) -> Arc<dyn ImagePeers> {
        self.gateway(workload)
    }

    /// Opens a stream for sending a copy of a workload's data to the node `to`. `added` is the log entry that added the
    /// workload.
    pub(crate) async fn open_copy(&self, added: Version, to: NodeId) -> Result<Box<dyn PeerStream>, String> {
        let (Some(node), Some(carrier)) = (self.node.upgrade(), self.carrier.upgrade()) else {
            return Err("this node is stopping".to_owned());
        };
        let opening = async {
            loop {
                if let Some(stream) = Arc::clone(&carrier).open_images(LinkId::to_data(added, to)).await {
                    return stream;
                }
                sleep(&*node.clock, REOPEN_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            stream = opening => Ok(stream),
            () = sleep(&*node.clock, OPEN_TIMEOUT) => Err("the node that receives the copy is unreachable".to_owned()),
        }
    }

    fn gateway(&self, workload: &Name) -> Arc<Gateway> {
        Arc::new(Gateway { peers: self.clone(), workload: workload.clone(), failure: Mutex::default() })
    }

    /// The workloads whose containers cannot reach a link, each with the reason.
    pub(super) fn failures(&self) -> BTreeMap<Name, String> {
        let gateways: Vec<Arc<Gateway>> = lock(&self.gateways).iter().filter_map(Weak::upgrade).collect();
        gateways
            .iter()
            .filter_map(|gateway| Some((gateway.workload.clone(), lock(&gateway.failure).clone()?)))
            .collect_map()
    }
}

impl LinkGateway for Gateway {
    fn runtime(&self) -> Handle {
        self.peers.runtime.clone()
    }

    fn accept(&self, listener: Arc<dyn TcpListener>) -> Pending<TcpStream> {
        let node = self.peers.node.upgrade();
        Box::pin(async move {
            match node {
                Some(node) => node.handover.intake.accept(&*listener).await,
                None => pending().await,
            }
        })
    }

    fn carry(&self, link: &Name, mut tcp: TcpStream) -> BoxFuture<'static, ()> {
        let Some(carrier) = self.peers.carrier.upgrade() else {
            tcp.write.reset();
            return Box::pin(ready(()));
        };
        carrier.accept(link, tcp)
    }

    fn note_failure(&self, reason: Option<String>) {
        let reason = reason.map(|reason| shortened(&reason, REASON_BYTES_MAX));
        let mut known = lock(&self.failure);
        if reason != *known
            && let Some(reason) = &reason
        {
            tracing::warn!(workload = %self.workload, reason, "a container cannot reach all of its links");
        }
        *known = reason;
    }
}

impl ImagePeers for Gateway {
    fn sources(&self) -> Vec<(NodeId, Name)> {
        let accepted = self.peers.node.upgrade().and_then(|node| node.snapshot());
        let Some(accepted) = accepted else { return Vec::new() };
        let Some(carrier) = self.peers.carrier.upgrade() else { return Vec::new() };
        let mut sources: Vec<NodeId> = carrier.image_links(&self.workload).into_keys().collect();
        sources.stable_sort_by_key(|source| !carrier.reaches(*source));
        sources.into_iter().filter_map(|node| Some((node, accepted.content.peers.get(&node)?.name.clone()))).collect()
    }

    fn open(&self, source: NodeId) -> Pending<Box<dyn PeerStream>> {
        let peers = self.peers.clone();
        let workload = self.workload.clone();
        Box::pin(async move {
            let (Some(node), Some(carrier)) = (peers.node.upgrade(), peers.carrier.upgrade()) else {
                return Err(io::Error::other("this node is stopping"));
            };
            let Some(link) = carrier.image_links(&workload).remove(&source) else {
                return Err(io::Error::other("this node has no link to it for image transfers"));
            };
            let opened = tokio::select! {
                biased;
                opened = carrier.open_images(link) => opened,
                () = sleep(&*node.clock, OPEN_TIMEOUT) => None,
            };
            opened.ok_or_else(|| io::Error::other("it is unreachable or refused the connection"))
        })
    }
}
