//! Applies the leader's steps for a workload's spares.

use super::refusals::name_of;
use crate::{
    capability::{ClusterInfo, Entry},
    id::NodeId,
    workload::{
        record::{PlacementRecord, WorkloadRecord},
        spare::{SpareRecord, SpareStep},
    },
};

/// Applies a step, and returns the audit message for the workload.
pub(super) fn advance(
    known: &mut WorkloadRecord,
    entry: Entry,
    step: SpareStep,
    cluster: &dyn ClusterInfo,
) -> Option<String> {
    match step {
        SpareStep::Named { nodes, voters } => {
            let revision = known.spare_revision();
            let version = entry.version;
            let named = |node: &NodeId| match known.spare(*node) {
                Some(spare) if !known.is_spare_outdated(spare) => *spare,
                Some(spare) => SpareRecord { revision, version, ..*spare },
                None => SpareRecord { node: *node, named: version, revision, version, is_leaving: false },
            };
            let others = known.spares.nodes.iter().filter(|spare| !nodes.contains(&spare.node));
            let all = nodes.iter().map(named).chain(others.map(|spare| SpareRecord { is_leaving: true, ..*spare }));
            known.spares.nodes = all.collect();
            known.spares.voters = voters;
            known.lease.revision = version.0;
            None
        }
        SpareStep::Placed(node) => {
            let is_leaving = !known.may_step_in(known.spare(node)?);
            let placement = known.placement_on(node)?;
            known.placements.insert(node, PlacementRecord { is_leaving, ..placement });
            known.spares.nodes.retain(|spare| spare.node != node);
            known.standbys.retain(|standby| *standby != node);
            known.lease.revision = entry.version.0;
            (!is_leaving).then(|| format!("keeps the replica on {}, which has stepped in", name_of(node, cluster)))
        }
        // Leave the lease revision unchanged. Otherwise, all nodes would have to report again before a stop could be
        // proven.
        SpareStep::Forgotten(nodes) => {
            known.spares.nodes.retain(|spare| !nodes.contains(&spare.node));
            None
        }
    }
}
