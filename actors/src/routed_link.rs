//! Routed links: another capability chooses the target node of each connection, and relays only carry the bytes.
//!
//! A consumer has one routed link to each possible target, and accepts connections on its link to itself. These traits
//! are the only interface between the two capabilities. They are called when a connection opens, without involving an
//! actor.

use std::{
    collections::BTreeMap,
    future::Future,
    pin::Pin,
    sync::{Arc, Weak},
    time::Duration,
};

use postroad_cluster::{
    id::{BackendId, LinkId, Name, NodeId},
    relays::view::LinkView,
};
use postroad_transport::{
    flow::{FlowCounters, FlowEnd},
    network::{Pending, TcpStream},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::futures::OwnedNotified,
};

use crate::ports::links::PeerStream;

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A node's routed link to itself.
#[derive(Clone, Debug)]
pub(crate) struct OwnLink {
    pub(crate) id: LinkId,
    /// All links to the same targets share it.
    pub(crate) name: Name,
    /// Whether the node accepts connections at a port of this link.
    pub(crate) has_port: bool,
    /// Where the target accepts connections when it runs on this node.
    pub(crate) target_address: Option<String>,
    /// Whether the connection that is being opened on it may carry several HTTP requests.
    pub(crate) for_requests: bool,
    /// The service and the port that those requests are for.
    pub(crate) backend: BackendId,
}

impl OwnLink {
    pub(crate) fn from_view(id: LinkId, view: &LinkView) -> Self {
        Self {
            id,
            name: view.name.clone(),
            has_port: view.listen.is_some(),
            target_address: view.target_address.clone(),
            for_requests: false,
            backend: BackendId::MAIN,
        }
    }
}

/// The shared listener of a link that has no port of its own.
#[derive(Clone, Debug)]
pub(crate) struct SharedListener {
    /// The addresses, for display.
    pub(crate) addresses: String,
    /// Whether the shared ports are open, or why not. `None` while they may still open.
    pub(crate) opened: Option<Result<(), String>>,
}

/// The interface that the relay capability provides to the router.
pub(crate) trait LinkCarrier: Send + Sync {
    /// Sets the router. Routed links serve nothing before this call or after the router is dropped.
    fn set_router(&self, router: Weak<dyn LinkRouter>);

    fn own_link(&self, own: LinkId) -> Option<OwnLink>;

    /// The routed link of that name to another node.
    fn link_to(&self, name: &Name, target: NodeId) -> Option<LinkId>;

    /// Registers a flow that this process opens itself. Returns `None` if the link is gone or too many flows are open.
    fn begin_flow(self: Arc<Self>, own: LinkId, counters: &Arc<FlowCounters>) -> Option<Box<dyn RoutedFlow>>;

    /// Connects to the target of a user-defined link, on the target's own node.
    fn connect_to_target(&self, link: LinkId) -> BoxFuture<'_, Option<TcpStream>>;

    /// Forwards a container's connection to the named link or workload, or resets it.
    fn accept(self: Arc<Self>, name: &Name, tcp: TcpStream) -> BoxFuture<'static, ()>;

    /// The links over which this node may ask for the images of a workload, by the node at their end.
    fn image_links(&self, name: &Name) -> BTreeMap<NodeId, LinkId>;

    /// Opens a stream to the node at the other end of an image or data link. The caller applies the timeout.
    fn open_images(self: Arc<Self>, link: LinkId) -> BoxFuture<'static, Option<Box<dyn PeerStream>>>;

    /// Closes the flows that were accepted on `own` and whose target node matches `meant`.
    fn end_flows(&self, own: LinkId, meant: &dyn Fn(NodeId) -> bool);

    /// Whether any relay carries a circuit to the node.
    fn reaches(&self, peer: NodeId) -> bool;

    /// Whether flows to the node are detached for a handover at either end. They time out on their own.
    fn awaits(&self, peer: NodeId) -> bool;

    /// Completes once [`LinkCarrier::reaches`] may have changed for some node after this call, or a new snapshot has
    /// come.
    fn changed(&self) -> BoxFuture<'_, ()>;

    /// How long a new connection may wait for its target.
    fn wait_limit(&self) -> Duration;

    /// The routed links whose listener could not be opened, each with the reason.
    fn listen_failures(&self) -> Vec<(Name, String)>;
}

/// A connection in the node's list of flows. It stays there until this is dropped.
pub(crate) trait RoutedFlow: Send + Sync {
    /// Opens a stream on a link, and waits until the remote node has connected to the target. No application data is
    /// sent before that, so it is always safe to try another link when this returns `None`. `requests_for` asks for a
    /// stream to that backend, which [is guarded](LinkStream::is_guarded).
    fn open(&self, link: LinkId, requests_for: Option<BackendId>) -> BoxFuture<'_, Option<Box<dyn LinkStream>>>;

    /// Completes when the flow must close, because its route was revoked or [`LinkCarrier::end_flows`] matched it.
    fn ended(&self) -> OwnedNotified;

    /// Carries an application's connection to a target on this host, until it ends or the next worker takes both over.
    fn join_here(&self, client: TcpStream, target: TcpStream) -> BoxFuture<'static, FlowEnd>;

    /// Completes when a handover needs the flow's connection: see [`RoutedFlow::set_aside`].
    fn worker_leaves(&self) -> BoxFuture<'_, ()>;

    /// Hands a connection that has not reached a target yet to the next worker. Returns it if the handover is aborted.
    fn set_aside(&self, tcp: TcpStream) -> BoxFuture<'_, Option<TcpStream>>;
}

/// A stream to a target on another node. If it is dropped without a shutdown, the target's connection is reset.
pub(crate) trait LinkStream: AsyncRead + AsyncWrite + Send + Unpin {
    /// Forwards an application's connection until it closes, like a plain link does, including over lanes.
    fn pump(self: Box<Self>, tcp: TcpStream, counters: Arc<FlowCounters>) -> BoxFuture<'static, FlowEnd>;

    /// Whether the target's node rejects later requests that its target must not receive, with a distinct error. Older
    /// nodes do not. The guard also ends with a handover at either node, and with [`LinkStream::allow_lanes`].
    fn is_guarded(&self) -> bool;

    /// Allows this process's further reads and writes to use lanes, at the cost of a copy.
    fn allow_lanes(&mut self);
}

/// The interface that the routing capability provides to the relay capability.
pub(crate) trait LinkRouter: Send + Sync {
    /// Connects to the named target on this node, unless it must not receive connections now. `address` is the link's
    /// address. The caller applies the timeout.
    fn connect_here(&self, name: &Name, address: &str) -> Option<Pending<TcpStream>>;

    /// Like `connect_here`, for several HTTP requests to one of the target's backends. If the target must not receive a
    /// request, the write fails before the request's first byte.
    fn connect_for_requests_here(
        self: Arc<Self>,
        name: &Name,
        address: &str,
        backend: BackendId,
    ) -> Option<Pending<TcpStream>>;

    /// Serves a host that requests a workload's images or sends its data. The link has authenticated the peer as one of
    /// the workload's hosts.
    fn serve_transfer<'a>(
        &'a self,
        link: LinkId,
        name: &'a Name,
        peer: NodeId,
        stream: Box<dyn PeerStream>,
    ) -> BoxFuture<'a, ()>;

    /// Carries an accepted connection to a target. The error says why none was reached.
    fn carry<'a>(
        &'a self,
        flow: &'a dyn RoutedFlow,
        own: OwnLink,
        tcp: TcpStream,
        counters: Arc<FlowCounters>,
    ) -> BoxFuture<'a, Result<FlowEnd, String>>;

    /// Counts a flow that the previous worker opened to the target on `peer`, until the returned guard is dropped.
    fn count_flow(&self, own: LinkId, peer: NodeId) -> Box<dyn Send>;

    /// Counts a connection that the previous worker opened to the named target on this node.
    fn adopt_here(&self, name: &Name, tcp: TcpStream) -> TcpStream;

    /// Keeps track of the targets. It runs for as long as the link exists.
    fn follow(self: Arc<Self>, own: LinkId) -> BoxFuture<'static, ()>;

    /// The nodes to which the link's connections go, if known.
    fn targets(&self, own: LinkId) -> Vec<NodeId>;

    /// Returns `None` for a link that has its own port, or that accepts no connections on this node.
    fn shared_listener(&self, own: LinkId) -> Option<SharedListener>;
}
