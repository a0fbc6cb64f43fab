//! Builds the view of the fleet that an update needs, from the replicated state and the reports of all capabilities.

use core::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::WallTime};

use crate::{
    id::{Name, NodeId, Role},
    limits::{RAFT_PROMOTE_LAG_MAX, RELEASE_CHARS_MAX},
    printable::cleaned,
    relays::drain::{self, Drain, LoadReport},
    report::FleetReport,
    state::{ClusterState, NodeRecord},
    update::fleet::{DrainState, Fleet, Kind, Lease, Member, Seen},
    workload::record::WorkloadRecord,
};

/// The maximum time since a control node last responded to the leader, in milliseconds. It spans several heartbeats.
const RESPONSE_AGE_MS_MAX: u64 = 2_000;

/// Whether a follower is responsive and caught up enough to count toward quorum.
#[must_use]
pub fn follows(silent_ms: Option<u64>, lag_entries: u64) -> bool {
    silent_ms.is_some_and(|ms| ms <= RESPONSE_AGE_MS_MAX) && lag_entries <= RAFT_PROMOTE_LAG_MAX
}

#[must_use]
pub fn kind(record: &NodeRecord) -> Kind {
    match (record.roles.contains(&Role::Control), record.roles.contains(&Role::Relay)) {
        (true, _) => Kind::Control,
        (false, true) => Kind::Relay,
        (false, false) => Kind::Node,
    }
}

/// Describes the fleet from the reports of the nodes that are present. The caller fills in the control plane's state.
#[must_use]
pub fn fleet<R: Borrow<FleetReport> + LoadReport>(
    state: &ClusterState,
    reports: &BTreeMap<NodeId, R>,
    now: WallTime,
) -> Fleet {
    let present: BTreeSet<NodeId> = reports.keys().copied().collect_set();
    let workloads = &state.workloads.workloads;
    let consumers = workloads.values().flat_map(|record| record.spec.http_consumers());
    let consumers = consumers.chain(state.links.values().flat_map(|record| record.spec.http_consumers()));
    let ingresses: BTreeSet<NodeId> = consumers.map(|(node, _)| node).collect_set();
    let drain_state = |relay: NodeId, drain: Drain| match drain::progress(&drain, relay, reports, &present, now).phase {
        // The leader audits the connections that a timed-out drain cuts. Resuming the relay before then would lose the
        // audit entry.
        _ if drain.ends <= now => {
            if drain.audited {
                DrainState::Cut
            } else {
                DrainState::Moving
            }
        }
        drain::Phase::Over => DrainState::Over,
        _ => DrainState::Moving,
    };
    let member = |node: NodeId, record: &NodeRecord| Member {
        name: record.name.clone(),
        kind: kind(record),
        is_ready: record.ready,
        drain: record.drain.map(|drain| drain_state(node, drain)),
        has_ingress: ingresses.contains(&node),
        seen: reports.get(&node).map(|report| seen(report.borrow())),
    };
    let leased = workloads.iter().filter(|(_, record)| record.has_lease() && record.is_wanted());
    Fleet {
        members: state.nodes.iter().map(|(node, record)| (*node, member(*node, record))).collect_map(),
        leases: leased.map(|(name, record)| (name.clone(), lease(name, record, reports))).collect_map(),
        ..Fleet::default()
    }
}

fn seen(report: &FleetReport) -> Seen {
    let mut update = report.updates.clone();
    if let Some(program) = &mut update.program {
        program.version = cleaned(&program.version, RELEASE_CHARS_MAX);
        program.architecture = cleaned(&program.architecture, RELEASE_CHARS_MAX);
    }
    Seen {
        snapshot: report.snapshot,
        update,
        reaches: report.relays.iter().map(|(relay, round_trip)| (*relay, round_trip.is_ok())).collect_map(),
        uses: report.loads.iter().filter(|(_, load)| load.flows > 0).map(|(relay, _)| *relay).collect_set(),
        peers: report
            .circuits
            .iter()
            .filter(|circuit| circuit.flows > 0)
            .filter_map(|circuit| Some((circuit.relay?, circuit.peer)))
            .collect_set(),
        has_media_balancer: report.media.balancer.is_some(),
        is_protected: report.is_protected,
        ..Seen::default()
    }
}

fn lease<R: Borrow<FleetReport>>(name: &Name, record: &WorkloadRecord, reports: &BTreeMap<NodeId, R>) -> Lease {
    let report = |node: NodeId| -> Option<&FleetReport> { reports.get(&node).map(Borrow::borrow) };
    let epoch = |node: NodeId| Some(report(node)?.workloads.replicas.get(name)?.running.as_ref()?.epoch);
    let candidates = record.lease.candidates.clone();
    let holder = candidates.iter().filter_map(|node| Some((epoch(*node)?, *node))).max().map(|(_, node)| node);
    // A restarted voter assumes that its last promise still holds, so only the holder knows whether it is being
    // renewed.
    let is_reached = |voter: NodeId, holder: NodeId| {
        report(holder).and_then(|report| report.relays.get(&voter)).is_some_and(Result::is_ok)
    };
    let votes = |voter: NodeId| {
        let own = report(voter).filter(|report| report.store_failure.is_none());
        own.and_then(|report| report.workloads.votes.get(name)).is_some_and(|vote| {
            holder.is_none_or(|holder| vote.holder == Some(holder) && !vote.left.is_zero() && is_reached(voter, holder))
        })
    };
    let voters = record.lease.voters.iter().map(|voter| (voter.relay(), votes(voter.relay()))).collect_map();
    Lease { voters, candidates, holder }
}
