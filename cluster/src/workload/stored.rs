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
}

impl Message for AddedFields {
    const NAME: &'static str = "fields of a workload";
}

impl From<WorkloadRecords> for StoredRecords {
    fn from(records: WorkloadRecords) -> Self {
        let added = records.workloads.iter().map(|(name, record)| {
            let (policy, placements) = (record.spec.policy, record.placements.clone());
            (name.clone(), Part(AddedFields { policy, placements }))
        });
        let added = added.filter(|(_, fields)| fields.0 != AddedFields::default()).collect();
        Self { workloads: records.workloads, added, drained: records.drained }
    }
}

impl From<StoredRecords> for WorkloadRecords {
    fn from(stored: StoredRecords) -> Self {
        let mut workloads = stored.workloads;
        for (name, Part(AddedFields { policy, placements })) in stored.added {
            if let Some(record) = workloads.get_mut(&name) {
                (record.spec.policy, record.placements) = (policy, placements);
            }
        }
        Self { workloads, drained: stored.drained }
    }
}
