//! Lets a new workload inherit the latest data of a removed workload with the same name, and keeps a workload of any
//! name from starting on an outdated copy of that data.

use std::collections::BTreeSet;

use postroad_core::{collect::StableSort as _, level::Level};

use super::super::refusals::name_of;
use crate::{
    capability::ClusterInfo,
    id::{Name, NodeId},
    refusal::{Refusal, code},
    workload::{
        data::{DataRoot, LastOwner},
        limits::LAST_OWNERS_MAX,
        record::{WorkloadRecord, WorkloadRecords, WorkloadSpec},
    },
};

/// Records where the data of a just-removed workload remains.
pub(crate) fn remember(
    records: &mut WorkloadRecords,
    name: &Name,
    removed: &WorkloadRecord,
    cluster: &dyn ClusterInfo,
) {
    if cluster.check_level(Level(4)).is_err() {
        return;
    }
    let Some(node) = removed.data_host() else { return };
    let mut outdated: BTreeSet<NodeId> = removed.data_nodes();
    let mut added = removed.added;
    // The removed workload had no standby, so it never updated the copies left by an earlier workload with this name.
    // Keep tracking those copies.
    if removed.ownership.is_none()
        && let Some(earlier) = records.last_owners.get(name)
    {
        outdated.clone_from(&earlier.outdated);
        added = earlier.added;
    }
    outdated.remove(&node);
    records.last_owners.insert(name.clone(), LastOwner { added, node, outdated, roots: removed.data_roots() });
    if records.last_owners.len() > LAST_OWNERS_MAX {
        let oldest = records.last_owners.iter().min_by_key(|(_, last)| last.added).map(|(name, _)| name.clone());
        records.last_owners.retain(|name, _| Some(name) != oldest.as_ref());
    }
}

/// The last owner of the removed workload with this name, if the new workload shares some of its data and lists that
/// node.
///
/// # Errors
/// Fails if the workload would start on a node that may have an outdated copy of a removed workload's data.
pub(crate) fn last_owner<'a>(
    records: &'a WorkloadRecords,
    name: &Name,
    spec: &WorkloadSpec,
    cluster: &dyn ClusterInfo,
) -> Result<Option<&'a LastOwner>, Refusal> {
    let roots = spec.data_roots();
    // Below level 5, only the workload's own name counts, because old log entries must keep their results.
    let checks_all_names = cluster.check_level(Level(5)).is_ok();
    let mut removed = Vec::new();
    for (old_name, last) in &records.last_owners {
        let is_member = cluster.node_name(last.node).is_some();
        if (checks_all_names || old_name == name) && is_member && overlap(&last.roots, &roots) {
            removed.push((old_name, last));
        }
    }
    removed.stable_sort_by_key(|(_, last)| last.added);
    if let Some(&(_, last)) = removed.iter().find(|(old_name, _)| *old_name == name)
        && spec.on.contains(&last.node)
        && newer_data(&removed, last.node).is_none()
    {
        return Ok(Some(last));
    }
    let Some(&first) = spec.on.first() else { return Ok(None) };
    let Some((old_name, owner)) = newer_data(&removed, first) else { return Ok(None) };
    // Files that another workload has taken over since then are no longer an outdated copy.
    let uses_files = |other: &WorkloadRecord| other.data_host() == Some(first) && overlap(&other.data_roots(), &roots);
    if checks_all_names && records.workloads.values().any(uses_files) {
        return Ok(None);
    }
    let owner = name_of(owner, cluster);
    let first = name_of(first, cluster);
    let hint = if old_name == name {
        format!("Add --on {owner}, and move the workload afterward: postroad workload move {name} {first}")
    } else {
        format!("List {owner} first: --on {owner} --on {first}")
    };
    Err(Refusal::new(
        code::DATA_IN_THE_WAY,
        format!(
            "{owner} has the newest data of the removed workload {old_name}, and {first} may have an outdated copy"
        ),
        format!("{hint}. To start from the data on {first} instead, copy it to a different volume or directory"),
    ))
}

/// Returns the node that has newer data than `start`, and the workload that wrote that data. `removed` is sorted oldest
/// first, because a later workload may have moved the data again.
fn newer_data<'a>(removed: &[(&'a Name, &LastOwner)], start: NodeId) -> Option<(&'a Name, NodeId)> {
    let mut node = start;
    let mut writer = None;
    for &(name, last) in removed {
        if last.outdated.contains(&node) {
            node = last.node;
            writer = Some(name);
        }
    }
    if node == start { None } else { Some((writer?, node)) }
}

fn overlap(old: &[DataRoot], new: &[DataRoot]) -> bool {
    old.iter().any(|old| new.iter().any(|new| old.contains(new) || new.contains(old)))
}
