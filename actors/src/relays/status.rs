//! Builds the part of `status` that covers a node's relays, links and flows.
//!
//! - `pool`: the relays, their independence, and which nodes reach them
//! - `link_risks`: the hosts whose loss would stop a link
//! - `local`: this node's sessions, circuits, links and relay service
//! - `flows`: statistics about this node's flows, rejections and stalls

mod flows;
mod lanes;
mod link_risks;
mod local;
mod pool;

use std::collections::BTreeMap;

use postroad_cluster::{
    id::{LinkId, NodeId},
    relays::{service::DuplicateNode, target_health::TargetFailure},
};

pub use self::{
    flows::{Flows, Stall},
    lanes::{AvoidedPath, Lanes, UsedPath},
    local::{Channel, Circuit, CircuitFlows, Link, LinkEnds, RelayService, Session, opens},
    pool::{CircuitLoad, DrainView, PendingRevocations, Relay, RelayState, Relays, SharedDomain},
};
use super::RelaysContext;
use crate::{addresses, component::StatusInput};

/// The state of a node's relays, links and flows.
#[derive(Clone, Debug)]
pub struct Status {
    /// The relays that this node knows.
    pub relays: Relays,
    /// The number of links in the cluster on a control node, or on this node otherwise.
    pub link_count: usize,
    /// The links of this node.
    pub links: Vec<Link>,
    pub flows: Flows,
    /// The circuits of this node, each with the relay that carries it and why.
    pub circuits: Vec<Circuit>,
    /// The sessions of this node.
    pub sessions: Vec<Session>,
    /// The relay service, on relays.
    pub relay_service: Option<RelayService>,
    /// The ends of every link in the fleet if the fleet's state is known, or of this node's links otherwise.
    pub ends: Vec<LinkEnds>,
    /// Why the last circuit to each peer ended.
    pub circuit_errors: BTreeMap<NodeId, String>,
    /// The targets that this node cannot reach.
    pub failing_targets: BTreeMap<LinkId, TargetFailure>,
    /// The relays to which this node could not move flows, each with one of the affected peers.
    pub failed_moves: BTreeMap<NodeId, NodeId>,
    /// On a relay: the nodes that are running on two machines.
    #[doc(hidden)]
    pub duplicate_nodes: BTreeMap<NodeId, DuplicateNode>,
}

pub(super) fn status(context: &RelaysContext, input: &StatusInput<'_>) -> Status {
    let links = local::links(context, input);
    // Exclude links to replicas, as the replicated state does.
    let own_link_count = links.iter().filter(|link| !link.id.leads_to_replica()).count();
    Status {
        relays: pool::relays(context, input),
        link_count: input.agreed.as_ref().map_or(own_link_count, |state| state.links.len()),
        links,
        flows: flows::flows(context, input),
        circuits: local::circuits(context, input),
        sessions: local::sessions(context),
        relay_service: local::relay_service(context),
        ends: local::ends(context, input),
        circuit_errors: local::circuit_errors(context),
        failing_targets: context.failing_targets(),
        failed_moves: context.circuits.pairs.failed_moves(),
        duplicate_nodes: duplicate_nodes(context),
    }
}

fn duplicate_nodes(context: &RelaysContext) -> BTreeMap<NodeId, DuplicateNode> {
    let service = addresses::relay_service(&context.node.registry).and_then(|service| service.published());
    service.map_or_default(|(relay, _)| relay.duplicate_nodes(context.node.now()))
}
