//! How a connection reaches a replica: the only one on whichever node holds the lease, or the first of several that accepts.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use postroad_cluster::{
    id::{LinkId, Name, NodeId},
    workload::{
        choice::{self, Replica},
        lease::Epoch,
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
    routed_link::{LinkRouter as _, LinkStream, OwnLink, RoutedFlow},
};

/// How long a node may take to connect. Relays notice later than this that it is lost (AV-43).
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause before that is tried again. A program that has failed is back about as soon.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A connection that has ended earlier, and without any answer to what was sent, counts as refused.
const SILENT_END: Duration = Duration::from_secs(1);

/// A connection that a replica has accepted.
pub(super) enum Reached {
    Here(TcpStream),
    There(Box<dyn LinkStream>),
}

/// The nodes whose replicas have had a request before.
#[derive(Clone, Copy, Debug)]
pub enum Tried<'a> {
    /// These replicas get it again only if no other accepts it.
    Last(&'a BTreeSet<NodeId>),
    /// These replicas do not get it again.
    Excluded(&'a BTreeSet<NodeId>),
    /// The replicas are tried in this order, as far as they can be reached.
    #[doc(hidden)]
    Ranked(&'a [NodeId]),
}

/// Carries an application's connection to a replica.
pub(super) async fn carry(
    routing: &Routing,
    flow: &dyn RoutedFlow,
    own: OwnLink,
    mut tcp: TcpStream,
    counters: Arc<FlowCounters>,
) -> Result<FlowEnd, String> {
    let nobody = BTreeSet::new();
    // A client that closes or resets meanwhile may have sent bytes before, so its connection waits too.
    let reached = loop {
        tokio::select! {
            biased;
            reached = reach(routing, flow, &own, Tried::Last(&nobody)) => break reached,
            () = flow.worker_leaves() => {}
        }
        let Some(returned) = flow.set_aside(tcp).await else { return Ok(FlowEnd::Finished) };
        tcp = returned;
    };
    let Some((node, reached)) = reached else {
        tcp.write.reset();
        return Err(format!("no node runs {}; see why: postroad workload show {0}", own.name));
    };
    let _counted = routing.loads.count(own.id, node);
    match reached {
        Reached::Here(replica) => Ok(flow.join_here(tcp, replica).await),
        Reached::There(stream) => {
            let began = routing.node.now();
            let end = stream.pump(tcp, Arc::clone(&counters)).await;
            let (now, has_asked) = (routing.node.now(), counters.sent_bytes() > 0);
            if has_asked && counters.received_bytes() == 0 && now.duration_since(began) < SILENT_END {
                routing.loads.refused(own.id, node, now);
            } else {
                routing.loads.served(own.id, node);
            }
            Ok(end)
        }
    }
}

/// Connects to a replica, wherever one runs by then. Meanwhile a workload with one may get several, and the other way round.
pub(super) async fn reach(
    routing: &Routing,
    flow: &dyn RoutedFlow,
    own: &OwnLink,
    tried: Tried<'_>,
) -> Option<(NodeId, Reached)> {
    let (waiting, clock) = (routing.places.wait(own.id), &*routing.node.clock);
    let tries = async {
        loop {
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
    tokio::select! {
        biased;
        reached = tries => reached,
        () = sleep(clock, routing.links.wait_limit()) => None,
    }
}

/// Connects to the only replica, if it is known soon where that runs, and it accepts.
async fn reach_holder(
    routing: &Routing,
    flow: &dyn RoutedFlow,
    own: &OwnLink,
    waiting: &Waiting<'_>,
) -> Option<(NodeId, Reached)> {
    let node = tokio::select! {
        biased;
        node = waiting.node(None) => node,
        () = sleep(&*routing.node.clock, NODE_TIMEOUT) => return None,
    };
    tokio::select! {
        biased;
        reached = connect(routing, flow, own, node) => Some((node, reached?)),
        _ = waiting.node(Some(node)) => None,
        () = sleep(&*routing.node.clock, NODE_TIMEOUT) => None,
    }
}

/// Connects to the first of several replicas that accepts.
async fn reach_any(
    routing: &Routing,
    flow: &dyn RoutedFlow,
    own: &OwnLink,
    replicas: &TargetsView,
    tried: Tried<'_>,
) -> Option<(NodeId, Reached)> {
    let (me, loads) = (routing.node.me, routing.loads.get(own.id));
    let has_trial = routing.node.snapshot().is_some_and(|it| it.content.workloads.trials.contains_key(&own.name));
    let replica = |node: &NodeId| Replica {
        node: *node,
        is_reachable: if *node == me { routing.may_serve(&own.name) } else { routing.links.reaches(*node) },
        load: loads.get(node).copied().unwrap_or_default(),
        was_tried: replicas.failed == Some(*node) || matches!(tried, Tried::Last(before) if before.contains(node)),
        chance: routing.node.entropy.next_u64(),
        has_trial,
    };
    let is_allowed = |node: &&NodeId| !matches!(tried, Tried::Excluded(before) if before.contains(node));
    let mut all: Vec<Replica> = replicas.nodes.iter().filter(is_allowed).map(replica).collect();
    let order = if let Tried::Ranked(ranked) = tried {
        let place = |it: &Replica| ranked.iter().take_while(|node| **node != it.node).count();
        all.stable_sort_by_key(|it| (it.was_tried, !it.is_reachable, place(it)));
        all.iter().map(|it| it.node).collect()
    } else {
        choice::order(me, routing.node.now(), all)
    };
    for node in order {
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

/// The node that [`reach`] would try first, if it is reachable. With this node comes the replica that serves here.
pub(super) fn first_choice(
    routing: &Routing,
    own: LinkId,
    workload: &Name,
    now: MonotonicTime,
) -> Option<(NodeId, Option<Epoch>)> {
    let (me, accepted) = (routing.node.me, routing.node.snapshot()?);
    if !own.leads_to_replica() {
        let target = accepted.content.links.get(&own)?.target;
        return (target == me || routing.links.reaches(target)).then_some((target, None));
    }
    let reachable = |node| {
        if node == me {
            routing.serving(workload).map(|epoch| (node, Some(epoch)))
        } else {
            routing.links.reaches(node).then_some((node, None))
        }
    };
    let Some(replicas) = accepted.content.workloads.targets.get(workload) else {
        return reachable(routing.places.get(own).node?);
    };
    // This runs for each request. So only the best replica is tested for reachability, and one number breaks all ties.
    let (random, mut unreachable) = (routing.node.entropy.next_u64(), Vec::new());
    let has_trial = accepted.content.workloads.trials.contains_key(workload);
    let stand_ins = routing.places.stand_ins(workload);
    loop {
        let best = routing.loads.with(own, |loads| {
            let replica = |node: &NodeId| Replica {
                node: *node,
                is_reachable: true,
                load: loads.get(node).copied().unwrap_or_default(),
                was_tried: replicas.failed == Some(*node),
                chance: (random ^ node.0).wrapping_mul(random | 1),
                has_trial,
            };
            let left = replicas.nodes.iter().chain(&stand_ins).filter(|node| !unreachable.contains(*node));
            left.map(replica).min_by_key(|replica| replica.rank(me, now))
        });
        let node = best?.node;
        match reachable(node) {
            None => unreachable.push(node),
            chosen => return chosen,
        }
    }
}

/// Tries once to connect to the target of a link that people have added.
pub(super) async fn reach_target(routing: &Routing, flow: &dyn RoutedFlow, link: LinkId) -> Option<(NodeId, Reached)> {
    let node = routing.node.snapshot()?.content.links.get(&link)?.target;
    if node == routing.node.me {
        return Some((node, Reached::Here(routing.links.connect_to_target(link).await?)));
    }
    Some((node, Reached::There(flow.open(link, true).await?)))
}

/// Connects to the replica on a node. Returns nothing if none serves there, or it does not accept the connection.
async fn connect(routing: &Routing, flow: &dyn RoutedFlow, own: &OwnLink, node: NodeId) -> Option<Reached> {
    if node == routing.node.me {
        return routing.connect_here(&own.name, own.target_address.as_ref()?)?.await.ok().map(Reached::Here);
    }
    flow.open(routing.links.link_to(&own.name, node)?, own.for_requests).await.map(Reached::There)
}
