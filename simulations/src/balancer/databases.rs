//! The simulated database cluster: the state of its nodes, their probe responses, and their greetings.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    io::{self, IoSlice},
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use postroad_actors::balancer::probe;
use postroad_cluster::balancer::database::evidence::{
    Gaps, Position, ProbeAnswer, ProbeError, ProbeErrorKind, ProbeResult, Replica, Role, Sessions,
};
use postroad_transport::network::{Network, TcpListener};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::{Instant, sleep};

use crate::{
    checks::balancer::BalancerCheck,
    network::{Host, VirtualNetwork},
};

/// The number of database nodes.
pub(super) const NODES: usize = 5;
/// The port on which each database node listens.
pub(super) const NODE_PORT: u16 = 5432;
/// The maximum delay of a probe response. The response reflects the state from before the delay.
const RESPONSE_DELAY_MS: u64 = 400;

/// The state of one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Node {
    pub(super) up: bool,
    pub(super) role: Role,
    pub(super) epoch: u64,
    pub(super) position: u64,
    /// The bytes that its clients have sent.
    pub(super) received: usize,
}

/// The state of the database cluster, and which nodes a balancer cannot reach.
#[derive(Debug)]
pub(super) struct Databases {
    pub(super) nodes: [Node; NODES],
    pub(super) epoch: u64,
    pub(super) cut: BTreeMap<(usize, usize), Instant>,
    rng: StdRng,
}

/// The database cluster; clones share its state.
#[derive(Clone, Debug)]
pub(super) struct Cluster(Arc<Mutex<Databases>>);

impl Cluster {
    /// Creates a cluster with the primary `db-0` in epoch 1, and its followers.
    pub(super) fn new(seed: u64) -> Self {
        let follower = Node { up: true, role: Role::Secondary, epoch: 1, position: 1_000, received: 0 };
        let mut nodes = [follower; NODES];
        nodes[0].role = Role::Primary;
        let rng = StdRng::seed_from_u64(seed ^ 1);
        Self(Arc::new(Mutex::new(Databases { nodes, epoch: 1, cut: BTreeMap::new(), rng })))
    }

    /// Makes another node the primary and notifies the followers. The old primary is not told.
    pub(super) fn elect(&self, chosen: usize) {
        let mut cluster = self.lock();
        cluster.epoch += 1;
        let epoch = cluster.epoch;
        cluster.nodes[chosen] = Node { role: Role::Primary, epoch, ..cluster.nodes[chosen] };
        for node in cluster.nodes.iter_mut().filter(|node| node.up && node.role == Role::Secondary) {
            node.epoch = epoch;
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Databases> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn name(node: usize) -> String {
    format!("db-{node}")
}

/// Database hosts are numbered after the hosts of a fleet.
pub(super) fn host(node: usize) -> Host {
    Host(node as u16 + 101)
}

/// Returns the first `count` nodes in the form of a balancer's node list.
pub(super) fn listed(count: usize) -> BTreeMap<String, String> {
    (0..count).map(|node| (name(node), format!("{}:{NODE_PORT}", host(node).ip()))).collect()
}

impl Databases {
    fn answer(&self, node: usize) -> ProbeAnswer {
        let database = self.nodes[node];
        // A primary lists the followers of its epoch, so an isolated primary lists none.
        let follows = |other: &usize| {
            let other = &self.nodes[*other];
            other.up && other.role == Role::Secondary && other.epoch == database.epoch
        };
        let replicas = (0..NODES).filter(follows).map(|other| Replica::Identity(name(other)));
        ProbeAnswer {
            address: SocketAddr::new(host(node).ip(), NODE_PORT),
            identity: Some(name(node)),
            server: Some(name(node)),
            cluster: Some("7".to_owned()),
            role: database.role,
            writable: database.role == Role::Primary,
            epoch: database.epoch,
            connections: 10,
            connections_max: 100,
            active: 0,
            position: Some(Position::bytes(database.position)),
            replicas: if database.role == Role::Primary { replicas.collect() } else { Vec::new() },
            streams_as: None,
            refused: None,
            version: "sim".to_owned(),
            gaps: Gaps::default(),
            galera: None,
            sessions: Sessions::default(),
        }
    }

    pub(super) fn primaries(&self) -> Vec<usize> {
        (0..NODES).filter(|node| self.nodes[*node].up && self.nodes[*node].role == Role::Primary).collect()
    }
}

/// The probes of one balancer.
#[derive(Debug)]
pub(super) struct SimProbes {
    pub(super) balancer: usize,
    pub(super) cluster: Cluster,
    pub(super) check: BalancerCheck,
}

struct SimProbe {
    balancer: usize,
    node: usize,
    cluster: Cluster,
    check: BalancerCheck,
}

impl probe::DatabaseProbes for SimProbes {
    fn of(&self, node: &str) -> Arc<dyn probe::DatabaseProbe> {
        let node = (0..NODES).find(|index| name(*index) == node).unwrap_or_default();
        Arc::new(SimProbe { balancer: self.balancer, node, cluster: self.cluster.clone(), check: self.check.clone() })
    }
}

impl probe::DatabaseProbe for SimProbe {
    fn probe(&self, _address: SocketAddr) -> probe::ProbeFuture<'_> {
        Box::pin(async move {
            let (outcome, delay_ms): (Option<ProbeResult>, u64) = {
                let mut cluster = self.cluster.lock();
                let delay_ms = cluster.rng.random_range(0..RESPONSE_DELAY_MS);
                let cut = cluster.cut.get(&(self.balancer, self.node)).is_some_and(|until| *until > Instant::now());
                let outcome = match cluster.nodes[self.node].up {
                    _ if cut => None,
                    true => Some(Ok(cluster.answer(self.node))),
                    false => Some(Err(ProbeError::new(ProbeErrorKind::Refused, "nothing listens"))),
                };
                (outcome, delay_ms)
            };
            let Some(outcome) = outcome else { return std::future::pending().await };
            sleep(Duration::from_millis(delay_ms)).await;
            if let Ok(answer) = &outcome {
                self.check.saw(self.balancer, answer.epoch);
            }
            outcome
        })
    }
}

/// Accepts connections for a node, sends the node's epoch on each, and holds them until the node goes down.
pub(super) fn serve(fabric: &VirtualNetwork, cluster: &Cluster, node: usize) {
    let network = fabric.boot(host(node));
    let cluster = cluster.clone();
    tokio::spawn(async move {
        let listening: io::Result<Arc<dyn TcpListener>> =
            network.tcp_listen(SocketAddr::new(host(node).ip(), NODE_PORT));
        let Ok(listener) = listening else { return };
        while network.is_current() {
            let Ok(stream) = listener.accept().await else { return };
            let cluster = cluster.clone();
            tokio::spawn(async move {
                // Move the whole stream. Otherwise the uncaptured half would be dropped, which resets the connection.
                let mut stream = stream;
                let epoch = cluster.lock().nodes[node].epoch;
                let greeting = epoch.to_be_bytes();
                // The client may have gone.
                let _ = poll_fn(|context| stream.write.poll_write(context, &[IoSlice::new(&greeting)])).await;
                while poll_fn(|context| stream.read.poll_readable(context)).await.is_ok() {
                    match stream.read.try_read(&mut [0; 64]) {
                        Ok(count @ 1..) => cluster.lock().nodes[node].received += count,
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                        _ => break,
                    }
                }
                poll_fn(|context| stream.write.poll_closed(context)).await;
            });
        }
    });
}
