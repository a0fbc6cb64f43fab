//! The records of workloads. A value in a map could not grow, so the later fields of each workload are in a second map.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{
    codec::{Message, part},
    time::WallTime,
};
use serde::{Deserialize, Serialize};

use super::Part;
use crate::{
    id::{Name, NodeId, Version},
    workload::{
        lease::{LeasePolicy, VoterId},
        policy::Policy,
        record::{FailoverSpeed, PlacementRecord, ProgramSpec, Stopped, WorkloadRecord, WorkloadRecords, WorkloadSpec},
        revision::History,
        spare::Spares,
    },
};

/// A specification without its policy and its health check, which travel beside it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Spec {
    program: ProgramSpec,
    on: Vec<NodeId>,
    failover: FailoverSpeed,
    port: Option<u16>,
    consumers: BTreeMap<NodeId, String>,
}

impl From<WorkloadSpec> for Spec {
    fn from(spec: WorkloadSpec) -> Self {
        let WorkloadSpec { program, on, failover, port, consumers, .. } = spec;
        Self { program, on, failover, port, consumers }
    }
}

impl From<Spec> for WorkloadSpec {
    fn from(Spec { program, on, failover, port, consumers }: Spec) -> Self {
        Self { program, on, failover, port, consumers, ..Self::default() }
    }
}

/// A workload without its [`AddedFields`]. A recording of the planner holds no more than this.
#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    spec: Spec,
    made: WallTime,
    added: Version,
    changed: Version,
    #[serde(rename = "copy_version")]
    replica_version: Version,
    links_version: Version,
    lease: LeasePolicy,
    former_voters: BTreeSet<VoterId>,
    stopped: Option<Stopped>,
}

impl From<WorkloadRecord> for Record {
    fn from(record: WorkloadRecord) -> Self {
        let WorkloadRecord {
            spec,
            made,
            added,
            changed,
            replica_version,
            links_version,
            lease,
            former_voters,
            stopped,
            placements: _,
            history: _,
            reloaded: _,
            standbys: _,
            moves_to: _,
            adoption: _,
            spares: _,
            unleased: _,
            ownership: _,
            backups: _,
            restores: _,
            predecessor: _,
            avoids_loopback_by_default: _,
            has_container_stop_timeout: _,
            drained_hosts: _,
        } = record;
        Self { spec: spec.into(), made, added, changed, replica_version, links_version, lease, former_voters, stopped }
    }
}

impl From<Record> for WorkloadRecord {
    fn from(record: Record) -> Self {
        let Record { spec, made, added, changed, replica_version, links_version, lease, former_voters, stopped } =
            record;
        Self {
            spec: spec.into(),
            made,
            added,
            changed,
            replica_version,
            links_version,
            lease,
            former_voters,
            stopped,
            placements: BTreeMap::new(),
            history: History::default(),
            standbys: Vec::new(),
            moves_to: None,
            adoption: None,
            spares: Spares::default(),
            unleased: None,
            ownership: None,
            backups: Box::default(),
            restores: Box::default(),
            predecessor: None,
            avoids_loopback_by_default: false,
            has_container_stop_timeout: false,
            drained_hosts: Vec::new(),
            reloaded: Version(0),
        }
    }
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct AddedFields {
    #[serde(with = "part")]
    policy: Policy,
    placements: BTreeMap<NodeId, PlacementRecord>,
    health: Option<String>,
}

impl Message for AddedFields {
    const NAME: &'static str = "fields of a workload";
    const ADDED: usize = 1;
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Records {
    workloads: BTreeMap<Name, Record>,
    added: BTreeMap<Name, Part<AddedFields>>,
    drained: BTreeSet<NodeId>,
}

impl From<WorkloadRecords> for Records {
    fn from(WorkloadRecords { workloads, drained, .. }: WorkloadRecords) -> Self {
        let added = workloads.iter().map(|(name, record)| {
            let (policy, placements) = (record.spec.policy, record.placements.clone());
            (name.clone(), Part(AddedFields { policy, placements, health: record.spec.health.clone() }))
        });
        let added = added.filter(|(_, fields)| fields.0 != AddedFields::default()).collect();
        Self { workloads: workloads.into_iter().map(|(name, record)| (name, record.into())).collect(), added, drained }
    }
}

impl From<Records> for WorkloadRecords {
    fn from(Records { workloads, added, drained }: Records) -> Self {
        let mut workloads: BTreeMap<Name, WorkloadRecord> =
            workloads.into_iter().map(|(name, record)| (name, record.into())).collect();
        for (name, Part(AddedFields { policy, placements, health })) in added {
            if let Some(record) = workloads.get_mut(&name) {
                (record.spec.policy, record.placements, record.spec.health) = (policy, placements, health);
            }
        }
        Self { workloads, drained, ..Self::default() }
    }
}
