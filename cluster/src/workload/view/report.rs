//! A node's report on its workloads, and helpers that query it for a single workload.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Since, time::WallTime};
use serde::{Deserialize, Serialize};

use super::kill::KillReason;
use crate::{
    id::{Name, NodeId, Version},
    workload::{
        archivist::view::ArchivistReport,
        before_rollout::CommandReport,
        capacity::{Capacity, ReplicaUsage},
        container::{
            EngineReport,
            original::OriginalReport,
            preparation::{PreparationReport, Prepared},
        },
        data::DataReport,
        health::report::ReplicaCondition,
        lease::Epoch,
        record::{ProgramSpec, WorkloadRecord},
        routing::{answers::TrialReport, failing::FailingAddress},
        spare::voter::SpareVotes,
    },
};

/// A node's report on its workloads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct WorkloadReport {
    /// Whether the host runs workloads.
    pub is_host: bool,
    /// The node's status for each workload that it may run.
    #[serde(rename = "copies")]
    pub replicas: BTreeMap<Name, ReplicaReport>,
    /// The relay's promise for each workload that it votes on.
    pub votes: BTreeMap<Name, VoteReport>,
    /// The state of the node's replicas of workloads without a lease.
    #[serde(default)]
    pub placements: BTreeMap<Name, PlacementReport>,
    /// The resource usage of the node's replicas.
    #[serde(default)]
    pub usage: BTreeMap<Name, ReplicaUsage>,
    /// The workloads for which the node should accept connections but cannot.
    #[serde(default)]
    pub closed: BTreeMap<Name, ClosedIngress>,
    /// The workloads whose only replica runs on this node but has not passed its health check.
    #[serde(default)]
    pub unready: BTreeSet<Name>,
    /// The health and last failure of the node's replicas, with or without a lease.
    #[serde(default)]
    pub conditions: BTreeMap<Name, ReplicaCondition>,
    /// The host's container engine, if one is configured.
    #[serde(default)]
    pub engine: Option<EngineReport>,
    #[serde(default)]
    pub preparations: BTreeMap<Name, PreparationReport>,
    #[serde(default)]
    pub originals: BTreeMap<Name, OriginalReport>,
    /// The workloads whose containers on this node cannot reach one of their links, each with the reason.
    #[serde(default)]
    pub unlinked: BTreeMap<Name, String>,
    /// The ingress's response counts for replicas on trial, for trials that had errors.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub trials: BTreeMap<Name, TrialReport>,
    /// The start time of the node's process, if its host runs workloads.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub started: WallTime,
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub commands: BTreeMap<Name, CommandReport>,
    /// The host's capacity and usage, if it runs workloads.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub capacity: Option<Capacity>,
    /// The workloads for which the node is a spare that has taken over.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub stand_ins: BTreeSet<Name>,
    /// The spares that the node's relay has voted for.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub spare_votes: BTreeMap<Name, SpareVotes>,
    /// The new leases that this node confirms, each with its revision. Confirming means that the lease admits no other
    /// node, and that no replica on this node can outlive it.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub confirmed: BTreeMap<Name, u64>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub data: BTreeMap<Name, DataReport>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub archivists: BTreeMap<Name, ArchivistReport>,
    /// The node's addresses that keep failing for their clients.
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub failing: Vec<FailingAddress>,
    /// For each host port that a replica on the node uses or would need, the ID of the socket that is listening on it.
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub sockets: BTreeMap<u16, u64>,
    /// Whether the disk of the node or of its engine is low on space, stalled or unavailable.
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub has_disk_problem: bool,
    /// The process workloads that do not run on the node and that it could not start, each with the reason.
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub start_obstacles: BTreeMap<Name, String>,
    /// The workloads that are in a crash loop on the node, each with the number of failures in the loop.
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub crash_loops: BTreeMap<Name, u32>,
    /// Whether the node runs as root, and with it every process workload that has no user. `None` if it is unknown.
    #[serde(default, with = "Since::<6>")]
    pub is_root: Option<bool>,
    /// For each workload, some of the containers outside it that mount its data for writing.
    #[serde(default, with = "Since::<6>")]
    pub other_writers: BTreeMap<Name, Vec<OtherWriter>>,
}

/// A container that is not part of a workload, but mounts the workload's data for writing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherWriter {
    pub container: String,
    /// Whether it has the same command line as the workload's own container. The node stops such a container.
    pub is_duplicate: bool,
}

impl OtherWriter {
    /// The most containers that are reported for one workload, which keeps reports small.
    pub const REPORTED_MAX: usize = 4;
    /// The longest reported name. Compose's names are much shorter.
    pub const NAME_BYTES_MAX: usize = 128;
}

/// Why a node accepts no connections for a workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedIngress {
    /// The error that the host reported.
    pub reason: String,
}

/// One of several replicas, as its node reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementReport {
    /// The latest revision that the node has received.
    pub revision: u64,
    /// Log index of the program that this replica runs.
    pub version: Version,
    /// Whether the replica receives connections.
    pub serves: bool,
    /// Whether the replica is draining: it gets no new connections and still serves the open ones.
    pub drains: bool,
    /// Whether no replica runs, and none will start under that revision.
    pub is_empty: bool,
}

/// A node's status for one workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// The replica, if one is running on the node.
    pub running: Option<RunningReport>,
    /// When and why the last replica stopped, unless it was a clean, planned stop.
    pub failure: Option<(WallTime, String)>,
}

impl ReplicaReport {
    /// When and why a replica was killed during a planned stop.
    #[must_use]
    pub fn kill(&self) -> Option<&(WallTime, String)> {
        self.failure.as_ref().filter(|(_, why)| KillReason::matches_message(why))
    }

    /// When and why a replica failed. The next replica on this node may fail in the same way.
    #[must_use]
    pub fn fault(&self) -> Option<&(WallTime, String)> {
        self.failure.as_ref().filter(|_| self.kill().is_none())
    }
}

/// A running replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningReport {
    pub epoch: Epoch,
    pub since: WallTime,
    /// A description of the strict mode guarantee that the host cannot provide, or `None` if it provides all of them.
    pub gap: Option<String>,
}

/// A relay's promise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteReport {
    /// The revision of the policy that it has on disk.
    pub revision: u64,
    /// The node that has the relay's promise, or had it last.
    pub holder: Option<NodeId>,
    /// How much of the promise was left at the time of the report.
    pub left: Duration,
}

impl WorkloadReport {
    /// Returns why this host can never run a program, if preparation or waiting would not help.
    #[must_use]
    pub fn obstacle(&self, program: &ProgramSpec) -> Option<&'static str> {
        if !self.is_host {
            return Some("its host runs no workloads");
        }
        let containers = program.containers.as_ref()?;
        let Some(engine) = &self.engine else { return Some("its configuration names no container engine") };
        let fits = engine.platform.is_empty() || containers.images.values().all(|image| image.fits(&engine.platform));
        (!fits).then_some("an image was built for another platform, and no registry has it")
    }

    /// The node's preparation state for one revision of a container workload.
    #[must_use]
    pub fn prepared(&self, name: &Name, record: &WorkloadRecord, revision: u32) -> Option<&Prepared> {
        self.preparations.get(name).filter(|report| report.added == record.added)?.revisions.get(&revision)
    }

    /// Why containers currently cannot start on this host.
    #[must_use]
    pub fn engine_problem(&self) -> Option<&str> {
        self.engine.as_ref()?.problem.as_deref()
    }

    /// Whether the node could start a replica of this revision immediately.
    #[must_use]
    pub fn can_start(&self, name: &Name, record: &WorkloadRecord, revision: u32) -> bool {
        let is_ready = || self.prepared(name, record, revision) == Some(&Prepared::Ready);
        self.is_host && (!record.needs_preparation() || is_ready() && self.engine_problem().is_none())
    }

    /// The node's report on the container or project that a workload adopted. Call this only on the report from the
    /// node where it was adopted.
    #[must_use]
    pub fn original(&self, name: &Name, record: &WorkloadRecord) -> Option<&OriginalReport> {
        self.originals.get(name).filter(|report| report.added == record.added)
    }
}
