//! Lets a new workload inherit the latest data of a removed workload with the same name.

use std::collections::BTreeSet;

use postroad_core::{collect::Collect as _, level::Level};

use super::super::refusals::name_of;
use crate::{
    capability::ClusterInfo,
    id::{Name, NodeId},
    refusal::{Refusal, code},
    workload::{
        data::LastOwner,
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
/// Fails if the workload would start on a node that may have an outdated copy of that data.
pub(crate) fn last_owner<'a>(
    records: &'a WorkloadRecords,
    name: &Name,
    spec: &WorkloadSpec,
    cluster: &dyn ClusterInfo,
) -> Result<Option<&'a LastOwner>, Refusal> {
    let Some(last) = records.last_owners.get(name) else { return Ok(None) };
    let roots = spec.data_roots().into_iter().collect_set();
    let shares_data = last.roots.iter().any(|old| roots.iter().any(|new| old.contains(new) || new.contains(old)));
    if !shares_data || cluster.node_name(last.node).is_none() {
        return Ok(None);
    }
    if spec.on.contains(&last.node) {
        return Ok(Some(last));
    }
    let Some(first) = spec.on.first().filter(|first| last.outdated.contains(first)) else { return Ok(None) };
    let owner = name_of(last.node, cluster);
    let first = name_of(*first, cluster);
    Err(Refusal::new(
        code::DATA_IN_THE_WAY,
        format!("{owner} has the newest data of the removed workload {name}, and {first} may have an outdated copy"),
        format!(
            "Add --on {owner}, and move the workload afterward: postroad workload move {name} {first}. To start from \
             the data on {first} instead, use a different workload name"
        ),
    ))
}
