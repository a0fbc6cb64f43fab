//! Workloads: programs that the cluster keeps running, either as a single replica that never runs twice, or as several
//! replicas on different nodes.
//!
//! | Topic | Module |
//! |---|---|
//! | Replicated workload state | [`record`] |
//! | The operator's spec, and the mode and kind derived from it | `spec/`: [`policy`], [`settings`] |
//! | Container replicas, their images, and adopted originals | [`container`], [`preparer`] |
//! | Secrets, which replicas receive as files or variables | [`secret`] |
//! | Changes to workloads | [`change`], `rules` |
//! | The effects of removing a node | `removal` |
//! | Revision history and rollouts | [`revision`], [`rollout`] |
//! | The record of failovers, moves and restarts | `timeline` |
//! | The command that runs before a rollout | `before_rollout` |
//! | Node views and reports | [`view`] |
//! | Data ownership and replication | `data`, `ownership` |
//! | Backups, restores, and the per-host agent for both | `backup`, `restore`, `archivist` |
//! | Memory and CPU accounting | `capacity` |
//! | Leases, which guarantee at most one replica under any failure | [`lease`] |
//! | Lease messages between nodes and relays | [`wire`] |
//! | Running one of several replicas on a node | [`placement`] |
//! | Spares, which replace lost replicas while there is no leader | `spare` |
//! | Health check configuration | `health/`: [`check_plan`], [`http_probe`] |
//! | Health state and reports | `health/`: [`checker`], [`report`] |
//! | Restart backoff | `health/`: [`restart`] |
//! | The addresses at which a node accepts connections and HTTP requests | `routing/`: [`ingress`] |
//! | Opening ingress ports and loading certificates | `routing/listeners.rs` |
//! | Routing to an address and service, and online status | `routing/`: `route.rs`, `backend.rs`, `online.rs` |
//! | Links to replicas and from their containers, and replica selection | `routing/`: [`links`], [`choice`] |
//! | Request retries and request boundaries | `routing/`: [`request`], [`request_starts`] |
//! | How long a request waits during a planned replacement | `routing/replacement.rs` |
//! | Comparing the error rate of a replica on trial with proven replicas | `routing/answers.rs` |
//! | Choosing hosts and voters as nodes join and leave | [`planner`], `voters` |
//! | All workload limits, with their rationale | [`limits`] |

use std::collections::BTreeMap;

use postroad_core::level::Level;
use serde::{Deserialize, Serialize};

use self::{
    change::{Change, DataStep, ReplicaOrder, Step},
    container::original::Original,
    record::{WorkloadRecords, WorkloadSpec},
    rules::timeline::Detail,
    view::{WorkloadReport, WorkloadView},
};
pub use crate::deprecated::in_workload::*;
use crate::{
    capability::{Applied, Capability, ClusterInfo, Entry},
    id::{Name, NodeId, Version},
    refusal::Refusal,
};

#[doc(hidden)]
pub mod archivist;
#[doc(hidden)]
pub mod backup;
#[doc(hidden)]
pub mod before_rollout;
mod capacity;
pub mod change;
pub mod container;
#[doc(hidden)]
pub mod data;
mod health;
pub mod lease;
pub mod limits;
mod ownership;
pub mod placement;
pub mod planner;
pub mod preparer;
pub mod record;
pub(crate) mod removal;
#[doc(hidden)]
pub mod restore;
pub mod revision;
pub mod rollout;
mod routing;
mod rules;
pub mod secret;
#[doc(hidden)]
pub mod spare;
mod spec;
#[doc(hidden)]
pub mod timeline;
pub mod view;
mod voters;
pub mod wire;

#[doc(hidden)]
pub use self::{
    routing::{answers, backend, failing, hsts, listeners, online, replacement, route},
    spec::{
        kind::WorkloadKind,
        mode::{Mode, Scheduling},
    },
};
// The folders are private, so these are the only public paths of their modules.
pub use self::{
    health::{check_plan, checker, http_probe, report, restart},
    routing::{choice, ingress, links, request, request_starts},
    spec::{policy, settings},
};

/// The workloads capability of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Workload;

/// An action that changes the workload records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum WorkloadAction {
    /// Adds and starts a workload, or replaces its entire spec. Replicas restart if the program changes.
    Put {
        name: Name,
        spec: Box<WorkloadSpec>,
        /// The version of the workload that the proposer read and modified, or `None` for a new workload.
        changed: Option<Version>,
    },
    /// Removes a workload that has nothing running.
    Remove {
        name: Name,
        /// Whether the proposer asserts that nothing is running, even though this cannot be proven.
        is_vouched: bool,
    },
    /// Starts, stops, moves or restarts a workload.
    Order {
        name: Name,
        /// The requested operation.
        order: ReplicaOrder,
    },
    /// Applies the changes that the leader has planned for these workloads.
    Plan {
        /// The next step for each workload.
        steps: BTreeMap<Name, Step>,
    },
    /// Starts or ends a node drain. A drain moves all replicas off the node and prevents new placements on it.
    Drain {
        node: NodeId,
        /// True to start the drain, or false to end it.
        is_drained: bool,
    },
    /// Rolls a workload back to one of its proven revisions.
    Rollback { name: Name, revision: u32 },
    /// Changes a secret, and updates the workloads that use it.
    Secret(secret::SecretAction),
    /// Like `Put`, but also stores a new definition for the workload's containers.
    Define {
        name: Name,
        spec: Box<WorkloadSpec>,
        changed: Option<Version>,
        definition: secret::Sealed,
        /// The existing container or project that a new workload adopts as its first replica.
        original: Option<Box<Original>>,
    },
    /// Returns an adopted workload's original to the operator, and then removes the workload (AV-65).
    GiveBack { name: Name },
    /// Records in the audit log that a command is being run inside a replica.
    Exec { name: Name, node: NodeId, command: String },
    /// Changes which nodes own or store a workload's data.
    #[doc(hidden)]
    Data { name: Name, order: data::DataOrder },
    #[doc(hidden)]
    Backup(backup::BackupAction),
    /// Restores a workload's data, or releases copies of it.
    #[doc(hidden)]
    Restore { name: Name, action: restore::RestoreAction },
    /// Adds what the leader has observed to these workloads' timelines.
    #[doc(hidden)]
    Observe { observations: BTreeMap<Name, Vec<timeline::Observation>> },
}

/// Extracts the details that the timelines need, before the action is consumed.
fn timeline_details(action: &WorkloadAction) -> BTreeMap<Name, Detail> {
    let mut details = BTreeMap::new();
    match action {
        WorkloadAction::Order { name, order: ReplicaOrder::MoveTo(node) } => {
            details.insert(name.clone(), Detail::Move(*node));
        }
        WorkloadAction::Plan { steps } => {
            let trace = timeline::placement_trace(steps);
            for (name, step) in steps {
                let detail = match step.change {
                    Change::Placed(ref nodes) => {
                        let Some(trace) = trace else { continue };
                        Detail::Placed { nodes: nodes.clone(), trace }
                    }
                    Change::Returned(node) => Detail::Failback(node),
                    Change::Data { step: DataStep::Committed { age_seconds, .. }, .. } => Detail::CopyAge(age_seconds),
                    _ => continue,
                };
                details.insert(name.clone(), detail);
            }
        }
        _ => {}
    }
    details
}

impl Capability for Workload {
    type Records = WorkloadRecords;
    type View = WorkloadView;
    type Report = WorkloadReport;
    type Action = WorkloadAction;

    fn apply(
        records: &mut WorkloadRecords,
        entry: Entry,
        action: WorkloadAction,
        cluster: &dyn ClusterInfo,
    ) -> Result<Applied, Refusal> {
        let details = timeline_details(&action);
        let applied = match action {
            WorkloadAction::Observe { observations } => {
                return Ok(rules::timeline::observe(records, entry, observations, cluster));
            }
            WorkloadAction::Drain { node, is_drained } => rules::drain::set(records, node, is_drained, cluster),
            WorkloadAction::Put { name, spec, changed: None } => rules::add(records, entry, name, *spec, cluster),
            WorkloadAction::Put { name, spec, changed: Some(changed) } => {
                rules::set(records, entry, &name, *spec, changed, cluster)
            }
            WorkloadAction::Remove { name, is_vouched } => rules::remove(records, &name, is_vouched, cluster),
            WorkloadAction::Order { name, order } => rules::order::apply(records, entry, &name, order, cluster),
            WorkloadAction::Plan { steps } => Ok(rules::plan::apply(records, entry, steps, cluster)),
            WorkloadAction::Rollback { name, revision } => {
                rules::rollback::apply(records, entry, &name, revision, cluster)
            }
            WorkloadAction::Secret(action) => rules::secret::apply(records, entry, action, cluster),
            WorkloadAction::Define { name, spec, changed, definition, original } => {
                let definition =
                    rules::definition::Definition { sealed: definition, original: original.map(|original| *original) };
                rules::definition::define(records, entry, name, *spec, changed, definition, cluster)
            }
            WorkloadAction::GiveBack { name } => rules::adoption::release_original(records, entry, &name, cluster),
            WorkloadAction::Exec { name, node, command } => {
                rules::container::audit_exec(records, &name, node, &command, cluster)
            }
            WorkloadAction::Data { name, order } => rules::data::order::apply(records, entry, &name, order, cluster),
            WorkloadAction::Backup(action) => rules::backup::apply(records, entry, action, cluster),
            WorkloadAction::Restore { name, action } => {
                rules::data::order::restore(records, entry, &name, action, cluster)
            }
        }?;
        if applied != Applied::Unchanged {
            rules::data::settle(records, entry);
        }
        rules::secret::forget_unused(records);
        rules::drain::divert_starts(records, entry);
        if applied != Applied::Unchanged {
            rules::timeline::update(records, entry, &details, cluster);
        }
        Ok(applied)
    }

    /// The workloads that the node may run, votes on or connects to.
    fn view(records: &WorkloadRecords, node: NodeId, cluster: &dyn ClusterInfo) -> WorkloadView {
        let has = |level: &Level| !records.workloads.is_empty() && cluster.check_level(*level).is_ok();
        let mut levels = (Level::FIRST.0..=Level::NEWEST.0).rev().map(Level);
        view::view(records, node, levels.find(has).unwrap_or(Level::FIRST))
    }

    fn check(records: &WorkloadRecords, cluster: &dyn ClusterInfo) -> Result<(), String> {
        rules::check(records, cluster)
    }

    fn check_removal(records: &WorkloadRecords, node: NodeId, name: &Name) -> Result<(), Refusal> {
        rules::drain::check_removal(records, node, name)
    }
}
