//! Chooses a replica for a connection, and connects to it.
//!
//! A workload with a lease has one replica, on the node that holds the lease. The replicas of any other workload are
//! tried in order until one accepts.
//!
//! `own` is always this node's link to itself, which identifies the workload here.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use postroad_cluster::{
    id::{BackendId, LinkId, Name, NodeId},
    workload::{
        choice::{self, Replica},
        view::TargetsView,
    },
};
use postroad_core::{collect::StableSort, time::MonotonicTime};
use postroad_transport::{
    flow::{FlowCounters, FlowEnd},
    network::TcpStream,
};

use super::{Routing, places::Waiting};
use crate::{
    ports::sleep,
    routed_link::{LinkStream, OwnLink, RoutedFlow},
    workload::replicas::Serving,
};

/// The timeout for connecting to a replica's node. The relays need longer to notice that a node is lost (AV-43).
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay before the replicas are tried again. A failed program takes about this long to restart.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A connection counts as refused if it closes within this time and the replica has not responded to the data that it
/// was sent.
const REFUSED_WITHIN: Duration = Duration::from_secs(1);

/// A connection that a replica has accepted.
pub(super) enum Connected {
    /// The replica runs on this node.
    Local(TcpStream),
    /// The replica runs on another node.
    Remote(Box<dyn LinkStream>),
}

/// How a request's earlier attempts, or its session, affect the choice of replica.
#[derive(Clone, Copy, Debug)]
pub enum Tried<'a> {
    /// The replicas on these nodes already got the request. They get it again only if no other replica accepts it.
    Last(&'a BTreeSet<NodeId>),
    /// The replicas on these nodes already got the request, and must not get it again.
    Excluded(&'a BTreeSet<NodeId>),
    /// The reachable replicas are tried in this order.
    #[doc(hidden)]
    Ranked(&'a [NodeId]),
}

impl Tried<'_> {
    fn deprioritizes(self, node: NodeId) -> bool {
        matches!(self, Self::Last(nodes) if nodes.contains(&node))
    }

    fn excludes(self, node: NodeId) -> bool {
        matches!(self, Self::Excluded(nodes) if nodes.contains(&node))
    }
}

/// Forwards an application's connection to a replica until the connection closes.
pub(super) async fn carry(
    routing: &Routing,
    flow: &dyn RoutedFlow,
    own: OwnLink,
    mut tcp: TcpStream,
    counters: Arc<FlowCounters>,
) -> Result<FlowEnd, String> {
    let nobody = BTreeSet::new();
    let arrived = routing.node.now();
    // Keep waiting even if the client closes or resets, because it may have sent data before that.
    let reached = loop {
        tokio::select! {
            biased;
            reached = reach(routing, flow, &own, Tried::Last(&nobody)) => break reached,
            () = flow.worker_leaves() => {}
        }
        // A handover passes the connection to the next worker. It comes back if the handover is aborted.
        let Some(returned) = flow.set_aside(tcp).await else { return Ok(FlowEnd::Finished) };
        tcp = returned;
    };
    routing.note_connection(own.id, arrived, reached.is_some());
    let Some((node, reached)) = reached else {
        tcp.write.reset();
        return Err(format!("this node cannot reach a replica of {}; see why: postroad workload show {0}", own.name));
    };
    let _counted = routing.loads.count(own.id, node);
    match reached {
        Connected::Local(replica) => Ok(flow.join_here(tcp, replica).await),
        Connected::Remote(stream) => {
            let began = routing.node.now();
            let end = stream.pump(tcp, Arc::clone(&counters)).await;
            let now = routing.node.now();
            let is_unanswered = counters.sent_bytes() > 0 && counters.received_bytes() == 0;
            if is_unanswered && now.duration_since(began) < REFUSED_WITHIN {
                routing.loads.refused(own.id, node, now);
            } else {
                routing.loads.served(own.id, node);
            }
            Ok(end)
        }
    }
}

/// Tries to connect to a replica until one accepts. Returns `None` on timeout.
pub(super) async fn reach(
    routing: &Routing,
    flow: &dyn RoutedFlow,
    own: &OwnLink,
    tried: Tried<'_>,
) -> Option<(NodeId, Connected)> {
    let waiting = routing.places.wait(own.id);
    let clock = &*routing.node.clock;
    let tries = async {
        loop {
            // Each attempt looks up the workload again, because it may gain or lose its lease during the wait.
            let reached = match routing.replicas(&own.name) {
                Some(replicas) => reach_any(routing, flow, own, &replicas, tried).await,
                None => reach_holder(routing, flow, own, &waiting).await,
            };
            if reached.is_some() {
                return reached;
            }
            sleep(clock, RETRY_PAUSE).await;
            waiting.turn(clock).await;
        }
    };
    let arrived = routing.node.now();
    let timeout = async {
        sleep(clock, routing.links.wait_limit()).await;
        routing.wait_for_replacement(&own.name, arrived).await;
    };
    tokio::select! {
        biased;
        reached = tries => reached,
        () = timeout => None,
    }
}

/// Makes one attempt to connect to the lease holder's replica. It first waits a limited time to learn which node that
/// is.
async fn reach_holder(
    routing: &Routing,
    flow: &dyn RoutedFlow,
    own: &OwnLink,
    waiting: &Waiting<'_>,
) -> Option<(NodeId, Connected)> {
    let node = tokio::select! {
        biased;
        node = waiting.node(None) => node,
        () = sleep(&*routing.node.clock, NODE_TIMEOUT) => return None,
    };
    tokio::select! {
        biased;
        reached = connect(routing, flow, own, node) => Some((node, reached?)),
        // The lease has moved to another node.
        _ = waiting.node(Some(node)) => None,
        () = sleep(&*routing.node.clock, NODE_TIMEOUT) => None,
    }
}

/// Tries each of several replicas once, and returns the first that accepts.
async fn reach_any(
    routing: &Routing,
    flow: &dyn RoutedFlow,
    own: &OwnLink,
    replicas: &TargetsView,
    tried: Tried<'_>,
) -> Option<(NodeId, Connected)> {
    for node in order_replicas(routing, own, replicas, tried) {
        let reached = tokio::select! {
            biased;
            reached = connect(routing, flow, own, node) => reached,
            () = sleep(&*routing.node.clock, NODE_TIMEOUT) => {
                routing.loads.refused(own.id, node, routing.node.now());
                continue;
            }
        };
        match reached {
            Some(reached) => return Some((node, reached)),
            None => routing.loads.failed(own.id, node, routing.node.now()),
        }
    }
    None
}

/// The nodes of the replicas, in the order in which they are tried.
fn order_replicas(routing: &Routing, own: &OwnLink, replicas: &TargetsView, tried: Tried<'_>) -> Vec<NodeId> {
    let me = routing.node.me;
    let loads = routing.loads.get(own.id);
    let has_trial =
        routing.node.snapshot().is_some_and(|accepted| accepted.content.workloads.trials.contains_key(&own.name));
    let mut allowed: Vec<Replica> = Vec::new();
    for &node in &replicas.nodes {
        if tried.excludes(node) {
            continue;
        }
        allowed.push(Replica {
            node,
            is_reachable: if node == me {
                routing.serving(&own.name, own.backend).is_some()
            } else {
                routing.links.reaches(node)
            },
            load: loads.get(&node).copied().unwrap_or_default(),
            was_tried: replicas.failed == Some(node) || tried.deprioritizes(node),
            chance: routing.node.entropy.next_u64(),
            has_trial,
        });
    }
    match tried {
        Tried::Ranked(ranked) => order_by_ranking(allowed, ranked),
        Tried::Last(_) | Tried::Excluded(_) => choice::order(me, routing.node.now(), allowed),
    }
}

/// Orders the replicas as `ranked` does, except that those which have failed or are unreachable come last.
fn order_by_ranking(mut replicas: Vec<Replica>, ranked: &[NodeId]) -> Vec<NodeId> {
    replicas.stable_sort_by_key(|replica| {
        let position = ranked.iter().position(|node| *node == replica.node).unwrap_or(ranked.len());
        (replica.was_tried, !replica.is_reachable, position)
    });
    replicas.into_iter().map(|replica| replica.node).collect()
}

/// The reachable node that [`reach`] would try first. If that is this node, the result also has the replica that
/// serves here.
pub(super) fn first_choice(
    routing: &Routing,
    own: LinkId,
    workload: &Name,
    backend: BackendId,
    now: MonotonicTime,
) -> Option<(NodeId, Option<Serving>)> {
    let me = routing.node.me;
    let accepted = routing.node.snapshot()?;
    if !own.leads_to_replica() {
        // A user-defined link has one fixed target.
        let target = accepted.content.links.get(&own)?.target;
        let is_reachable = target == me || routing.links.reaches(target);
        return if is_reachable { Some((target, None)) } else { None };
    }
    let Some(replicas) = accepted.content.workloads.targets.get(workload) else {
        let holder = routing.places.get(own).node?;
        return choose_if_reachable(routing, workload, backend, holder);
    };
    // This runs for each request, so it does less than `order_replicas`: it tests only the best replica for
    // reachability, and it draws one random number to break all ties.
    let random = routing.node.entropy.next_u64();
    let has_trial = accepted.content.workloads.trials.contains_key(workload);
    let stand_ins = routing.places.stand_ins(workload);
    let mut unreachable: Vec<NodeId> = Vec::new();
    loop {
        let best = routing.loads.with(own, |loads| {
            let nodes = replicas.nodes.iter().chain(&stand_ins).copied();
            let untested = nodes.filter(|node| !unreachable.contains(node));
            let candidates = untested.map(|node| Replica {
                node,
                is_reachable: true,
                load: loads.get(&node).copied().unwrap_or_default(),
                was_tried: replicas.failed == Some(node),
                chance: (random ^ node.0).wrapping_mul(random | 1),
                has_trial,
            });
            candidates.min_by_key(|replica| replica.rank(me, now))
        })?;
        if let Some(chosen) = choose_if_reachable(routing, workload, backend, best.node) {
            return Some(chosen);
        }
        unreachable.push(best.node);
    }
}

/// Returns `node` as the choice if it is reachable. This node is reachable if its replica serves, and another node is
/// reachable if there is a circuit to it.
fn choose_if_reachable(
    routing: &Routing,
    workload: &Name,
    backend: BackendId,
    node: NodeId,
) -> Option<(NodeId, Option<Serving>)> {
    if node == routing.node.me {
        let serving = routing.serving(workload, backend)?;
        return Some((node, Some(serving)));
    }
    if routing.links.reaches(node) { Some((node, None)) } else { None }
}

/// Makes one attempt to connect to the target of a user-defined link.
pub(super) async fn reach_target(
    routing: &Routing,
    flow: &dyn RoutedFlow,
    link: LinkId,
) -> Option<(NodeId, Connected)> {
    let node = routing.node.snapshot()?.content.links.get(&link)?.target;
    if node == routing.node.me {
        let tcp = routing.links.connect_to_target(link).await?;
        return Some((node, Connected::Local(tcp)));
    }
    let stream = flow.open(link, Some(BackendId::MAIN)).await?;
    Some((node, Connected::Remote(stream)))
}

/// Connects to the replica on a node. Returns `None` if no replica serves there, or if it does not accept the
/// connection.
async fn connect(routing: &Routing, flow: &dyn RoutedFlow, own: &OwnLink, node: NodeId) -> Option<Connected> {
    if node == routing.node.me {
        let address = own.target_address.as_ref()?;
        let connecting = routing.connect_to_local(&own.name, address, own.backend)?;
        let tcp = connecting.await.ok()?;
        return Some(Connected::Local(tcp));
    }
    let link = routing.links.link_to(&own.name, node)?;
    let stream = flow.open(link, own.for_requests.then_some(own.backend)).await?;
    Some(Connected::Remote(stream))
}
