//! The connectivity that a node provides to replica drivers: links by name, and streams to other hosts for images.

use std::{collections::BTreeMap, fmt, future::Future, net::IpAddr, pin::Pin, sync::Arc};

use postroad_cluster::{
    id::{Name, NodeId},
    workload::links,
};
use postroad_transport::network::{Pending, TcpListener, TcpStream};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    runtime::Handle,
};

/// The links that the containers of one replica reach by name.
#[derive(Clone, Debug, Default)]
pub struct ReplicaLinks {
    /// The port of each link inside a container. The link's IP address is derived from its name in the container, by
    /// [`postroad_cluster::workload::links::address`].
    pub ports: BTreeMap<Name, u16>,
    /// The alternative names that some links have inside a container.
    pub aliases: BTreeMap<Name, String>,
    /// Absent until the node has started.
    pub gateway: Option<Arc<dyn LinkGateway>>,
}

impl ReplicaLinks {
    /// The name that a link has inside a container.
    #[doc(hidden)]
    #[must_use]
    pub fn name_of<'a>(&'a self, link: &'a Name) -> &'a str {
        self.aliases.get(link).map_or(link.as_str(), String::as_str)
    }

    /// The addresses of the links that have no alias.
    pub(crate) fn plain_hosts(&self) -> Vec<(Name, IpAddr)> {
        let plain = self.ports.keys().filter(|link| !self.aliases.contains_key(*link));
        plain.map(|link| (link.clone(), links::address(link).into())).collect()
    }

    /// The addresses of the aliases.
    pub(crate) fn alias_hosts(&self) -> Vec<(String, IpAddr)> {
        self.aliases.values().map(|alias| (alias.clone(), links::address_of(alias).into())).collect()
    }
}

/// Handles the connections that a workload's containers open to its links.
pub trait LinkGateway: Send + Sync + fmt::Debug + 'static {
    /// The runtime on which listeners and their connections run.
    fn runtime(&self) -> Handle;

    /// The next connection of a link's listener. During a handover, connections stay in its backlog.
    fn accept(&self, listener: Arc<dyn TcpListener>) -> Pending<TcpStream> {
        Box::pin(async move { listener.accept().await })
    }

    /// Forwards a connection over a link, or resets it. The listener accepts the next connection when this completes.
    fn carry(&self, link: &Name, tcp: TcpStream) -> Pin<Box<dyn Future<Output = ()> + Send>>;

    /// Reports why a container cannot reach one of the links, or that all containers can.
    fn note_failure(&self, reason: Option<String>);
}

/// An encrypted stream between two hosts of one workload. The writer must shut it down at the end: dropping it earlier
/// resets it.
pub trait PeerStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> PeerStream for T {}

/// The other hosts that this host may ask for the images of one workload.
pub trait ImagePeers: Send + Sync + fmt::Debug + 'static {
    /// The IDs and names of those hosts, reachable hosts first. Whether a host has an image is known only by asking it.
    fn sources(&self) -> Vec<(NodeId, Name)>;

    /// Opens a stream to the driver on one of those hosts, or fails with a readable error within a bounded time.
    fn open(&self, source: NodeId) -> Pending<Box<dyn PeerStream>>;
}
