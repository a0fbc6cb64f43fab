//! Recordings of `leader`. Reports ended with the balancers, and counted whatever snapshot their sender had.

use std::collections::BTreeMap;

use postroad_core::{
    codec::WireError,
    recording,
    time::{MonotonicTime, WallTime},
};
use serde::{Deserialize, Serialize};

use super::{convert_values, recording::Recording};
use crate::{
    balancer::view::BalancerReport,
    control::leader as live,
    id::{Name, NodeId, Version},
    relays::drain::{Drain, RelayLoad},
    report::{self, CircuitReport},
};

/// Reads a recording of format 0.
pub fn decode(bytes: &[u8]) -> Result<recording::Recording<live::Leader>, WireError> {
    Recording::<Leader, Event, live::Effect>::decode(bytes)
}

#[derive(Serialize, Deserialize)]
struct Leader {
    term: Option<u64>,
    since: WallTime,
    reports: BTreeMap<NodeId, FleetReport>,
    heard: BTreeMap<NodeId, MonotonicTime>,
    relays: BTreeMap<NodeId, bool>,
    proposed: BTreeMap<NodeId, bool>,
    nodes: Vec<NodeId>,
    missing_members: BTreeMap<NodeId, String>,
    adding_learner: Option<NodeId>,
    drains: BTreeMap<NodeId, Drain>,
}

impl From<Leader> for live::Leader {
    fn from(old: Leader) -> Self {
        Self {
            term: old.term,
            since: old.since,
            reports: convert_values(convert_values::<_, _, crate::report::FleetReport>(old.reports)),
            heard: old.heard,
            relays: old.relays,
            proposed: old.proposed,
            nodes: old.nodes,
            missing_members: old.missing_members,
            adding_learner: old.adding_learner,
            drains: old.drains,
            ..Self::default()
        }
    }
}

#[derive(Serialize, Deserialize)]
struct FleetReport {
    relays: BTreeMap<NodeId, Result<u64, String>>,
    snapshot: Version,
    flows: u64,
    loads: BTreeMap<NodeId, RelayLoad>,
    circuits: Vec<CircuitReport>,
    applied: BTreeMap<NodeId, Version>,
    balancers: BTreeMap<Name, BalancerReport>,
}

impl From<FleetReport> for report::FleetReport {
    fn from(old: FleetReport) -> Self {
        Self {
            relays: old.relays,
            snapshot: old.snapshot,
            flows: old.flows,
            loads: old.loads,
            circuits: old.circuits,
            applied: old.applied,
            balancers: old.balancers,
            ..Self::default()
        }
    }
}

#[derive(Serialize, Deserialize)]
enum Event {
    LeadershipChanged {
        term: Option<u64>,
    },
    StateChanged {
        nodes: Vec<NodeId>,
        relays: BTreeMap<NodeId, bool>,
        strangers: BTreeMap<NodeId, String>,
        drains: BTreeMap<NodeId, Drain>,
    },
    Reported {
        from: NodeId,
        report: FleetReport,
    },
    LearnerAdded {
        node: NodeId,
    },
    ProposalDone {
        relay: Option<NodeId>,
    },
    LeaseTimer,
    DrainTimer {
        relay: NodeId,
    },
}

impl From<Event> for live::Event {
    fn from(old: Event) -> Self {
        match old {
            Event::LeadershipChanged { term } => Self::LeadershipChanged { term },
            Event::StateChanged { nodes, relays, strangers, drains } => {
                Self::StateChanged { version: Version(0), nodes, relays, strangers, drains }
            }
            Event::Reported { from, report } => Self::Reported { from, report: Box::new(report.into()) },
            Event::LearnerAdded { node } => Self::LearnerAdded { node },
            Event::ProposalDone { relay } => Self::ProposalDone { relay },
            Event::LeaseTimer => Self::LeaseTimer,
            Event::DrainTimer { relay } => Self::DrainTimer { relay },
        }
    }
}
