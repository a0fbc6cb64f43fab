//! A database cluster fixture for tests in which a fleet's nodes run the balancers.

use std::{
    collections::BTreeMap,
    io::{self, IoSlice},
    net::SocketAddr,
};

use postroad_actors::balancer::BalancerConfig;
use postroad_cluster::balancer::database::settings::Settings;
use postroad_transport::network::{Network, TcpStream};

use super::{
    RO_PORT, RW_PORT,
    databases::{Cluster, NODES, SimProbes, host, listed, name, serve},
    greeting,
};
use crate::{
    checks::{Findings, balancer::BalancerCheck},
    event_log::EventLog,
    network::{Host, SimNetwork, VirtualNetwork},
};

/// The database cluster.
#[derive(Debug)]
pub struct DatabaseFixture {
    fabric: VirtualNetwork,
    cluster: Cluster,
    check: BalancerCheck,
}

impl DatabaseFixture {
    /// Starts the primary `db-0` and its followers on hosts of `fabric`.
    #[must_use]
    pub fn new(seed: u64, fabric: &VirtualNetwork) -> Self {
        let cluster = Cluster::new(seed);
        for node in 0..NODES {
            serve(fabric, &cluster, node);
        }
        let check = BalancerCheck::new(1, Findings::new(EventLog::new(false)));
        Self { fabric: fabric.clone(), cluster, check }
    }

    /// Returns the first `count` nodes in the form of a balancer's node list.
    #[must_use]
    pub fn listed(count: usize) -> BTreeMap<String, String> {
        listed(count)
    }

    /// A node's name.
    #[must_use]
    pub fn name(node: usize) -> String {
        name(node)
    }

    /// Returns the configuration for a balancer on `host`.
    #[must_use]
    pub fn setup(&self, host: Host) -> BalancerConfig {
        let probes = SimProbes { balancer: 0, cluster: self.cluster.clone(), check: self.check.clone() };
        super::setup(host, probes, Settings::default())
    }

    /// Elects `chosen` without telling the old primary.
    pub fn elect(&self, chosen: usize) {
        self.cluster.elect(chosen);
    }

    /// Returns how many bytes a node has received from its clients.
    #[must_use]
    pub fn received(&self, node: usize) -> usize {
        self.cluster.lock().nodes[node].received
    }

    /// Crashes a node.
    pub fn stop(&self, node: usize) {
        self.fabric.crash(host(node));
        self.cluster.lock().nodes[node].up = false;
    }

    /// Crashes the primary and elects `chosen`.
    pub fn fail_over(&self, chosen: usize) {
        let primaries = self.cluster.lock().primaries();
        for node in primaries {
            self.stop(node);
        }
        self.cluster.elect(chosen);
    }
}

/// A client of a balancer.
pub struct Client {
    /// The client's connection to the balancer.
    pub stream: TcpStream,
    /// The epoch of the node that was reached.
    pub epoch: u64,
}

/// Connects to the write port, or the read port, of a balancer on `host`. Returns `None` if nothing listens there or
/// the balancer rejects the connection.
pub async fn connect(network: &SimNetwork, host: Host, reads: bool) -> Option<Client> {
    let address = SocketAddr::new(host.ip(), if reads { RO_PORT } else { RW_PORT });
    let mut stream = network.tcp_connect(address).await.ok()?;
    let epoch = greeting(&mut stream).await?;
    Some(Client { stream, epoch })
}

impl Client {
    /// Sends a few bytes.
    ///
    /// # Errors
    /// Fails if the connection was reset.
    pub async fn send(&mut self, bytes: &[u8]) -> io::Result<usize> {
        std::future::poll_fn(|context| self.stream.write.poll_write(context, &[IoSlice::new(bytes)])).await
    }

    /// Whether the connection is still open.
    pub async fn is_open(&mut self) -> bool {
        let closed = std::future::poll_fn(|context| self.stream.write.poll_closed(context));
        tokio::select! {
            biased;
            () = closed => false,
            () = tokio::time::sleep(std::time::Duration::from_millis(1)) => true,
        }
    }
}
