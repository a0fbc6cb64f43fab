//! The records of workloads as they are stored. Inside a map they cannot grow, so what the first release did not have is in a
//! second one.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::codec::{Message, Part, part};
use serde::{Deserialize, Serialize};

use super::{
    policy::Policy,
    record::{PlacementRecord, WorkloadRecord, WorkloadRecords},
};
use crate::id::{Name, NodeId};

#[derive(Serialize, Deserialize)]
pub(super) struct StoredRecords {
    workloads: BTreeMap<Name, WorkloadRecord>,
    #[serde(default)]
    added: BTreeMap<Name, Part<AddedFields>>,
    #[serde(default)]
    drained: BTreeSet<NodeId>,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct AddedFields {
    #[serde(with = "part")]
    policy: Policy,
    placements: BTreeMap<NodeId, PlacementRecord>,
    #[serde(default)]
    health: Option<String>,
}

impl Message for AddedFields {
    const NAME: &'static str = "fields of a workload";
    const ADDED: usize = 1;
}

impl From<WorkloadRecords> for StoredRecords {
    fn from(records: WorkloadRecords) -> Self {
        let added = records.workloads.iter().map(|(name, record)| {
            let (policy, placements) = (record.spec.policy, record.placements.clone());
            (name.clone(), Part(AddedFields { policy, placements, health: record.spec.health.clone() }))
        });
        let added = added.filter(|(_, fields)| fields.0 != AddedFields::default()).collect();
        Self { workloads: records.workloads, added, drained: records.drained }
    }
}

impl From<StoredRecords> for WorkloadRecords {
    fn from(stored: StoredRecords) -> Self {
        let mut workloads = stored.workloads;
        for (name, Part(AddedFields { policy, placements, health })) in stored.added {
            if let Some(record) = workloads.get_mut(&name) {
                (record.spec.policy, record.placements, record.spec.health) = (policy, placements, health);
            }
        }
        Self { workloads, drained: stored.drained }
    }
}
