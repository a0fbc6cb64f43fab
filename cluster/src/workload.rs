//! Workloads: programs that the cluster keeps running, each as one replica and never as two, or as several on different
//! nodes.
//!
//! | what | where |
//! |---|---|
//! | workloads as the cluster has agreed on them | [`record`] |
//! | what an operator specifies, and the mode and kind that follow from it | `spec/`: [`policy`], [`settings`] |
//! | replicas that consist of containers, their images, and adopted originals | [`container`], [`preparer`] |
//! | the values that replicas get as files or variables | [`secret`] |
//! | how workloads change | [`change`], `rules` |
//! | what the loss of a node changes | `removal` |
//! | what replicas have run, and how one revision replaces another | [`revision`], [`rollout`] |
//! | the command that runs before a rollout | `before_rollout` |
//! | what a node sees and reports | [`view`] |
//! | which node owns the data, and which gets copies | `data`, `ownership` |
//! | backups, restores of the data, and a host's part in both | `backup`, `restore`, `archivist` |
//! | the memory and CPU of hosts and replicas | `capacity` |
//! | at most one node runs the only replica, whatever fails | [`lease`] |
//! | what nodes and relays tell each other about leases | [`wire`] |
//! | a node runs one of several replicas | [`placement`] |
//! | a spare replaces a lost one while no leader could | `spare` |
//! | how a replica is checked | `health/`: [`check_plan`], [`http_probe`] |
//! | whether it is healthy, and what its node reports | `health/`: [`checker`], [`report`] |
//! | when a failed replica restarts | `health/`: [`restart`] |
//! | where a node accepts connections and HTTP requests for a workload | `routing/`: [`ingress`] |
//! | when the ingress opens its ports and reads its certificates | `routing/listeners.rs` |
//! | which address and service get a request, and whether it is online | `routing/`: `route.rs`, `backend.rs`, `online.rs` |
//! | how those reach a replica, and what its containers reach | `routing/`: [`links`], [`choice`] |
//! | when a failed request is sent again, and where requests begin | `routing/`: [`request`], [`request_starts`] |
//! | whether a replica on trial answers worse than the proven ones | `routing/answers.rs` |
//! | who may run a replica and who votes on it, as nodes come and go | [`planner`], `voters` |
//! | every bound of workloads and its reason | [`limits`] |

use std::collections::BTreeMap;

use postroad_core::level::Level;
use serde::{Deserialize, Serialize};

use self::{
    change::{ReplicaOrder, Step},
    container::original::Original,
    record::{WorkloadRecords, WorkloadSpec},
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
pub mod view;
mod voters;
pub mod wire;

#[doc(hidden)]
pub use self::{
    routing::{answers, backend, hsts, listeners, online, route},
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

/// Workloads as a capability of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Workload;

/// What changes the workloads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum WorkloadAction {
    /// Adds a workload, which starts, or changes one as a whole. Its replicas restart if another program is to run.
    Put {
        name: Name,
        spec: Box<WorkloadSpec>,
        /// The version of the workload that the proposer has read and changed; `None` for a new workload.
        changed: Option<Version>,
    },
    /// Removes a workload of which nothing runs.
    Remove {
        name: Name,
        /// Whether the proposer vouches for that, although nobody can prove it.
        is_vouched: bool,
    },
    /// Starts, stops, moves or restarts a workload.
    Order {
        name: Name,
        /// What is wanted.
        order: ReplicaOrder,
    },
    /// What the leader has found that these workloads need.
    Plan {
        /// For each of them the next step.
        steps: BTreeMap<Name, Step>,
    },
    /// Drains a node, so that all replicas leave it and no new ones come, or ends its drain.
    Drain {
        node: NodeId,
        /// Whether it is to be empty.
        is_drained: bool,
    },
    /// Returns a workload to one of its proven revisions.
    Rollback { name: Name, revision: u32 },
    /// Changes a secret, and with it the workloads that use it.
    Secret(secret::SecretAction),
    /// As `Put`, for a workload whose containers get a new definition.
    Define {
        name: Name,
        spec: Box<WorkloadSpec>,
        changed: Option<Version>,
        definition: secret::Sealed,
        /// What a new workload adopts as its first replica.
        original: Option<Box<Original>>,
    },
    /// Gives an adopted workload's original back to its owner, and then removes the workload (AV-65).
    GiveBack { name: Name },
    /// Writes into the audit that a command is run inside a replica.
    Exec { name: Name, node: NodeId, command: String },
    /// Changes who owns or keeps a workload's data.
    #[doc(hidden)]
    Data { name: Name, order: data::DataOrder },
    #[doc(hidden)]
    Backup(backup::BackupAction),
    /// Restores a workload's data, or releases copies of it.
    #[doc(hidden)]
    Restore { name: Name, action: restore::RestoreAction },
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
        let applied = match action {
            WorkloadAction::Drain { node, is_drained } => rules::drain::set(records, node, is_drained, cluster),
            WorkloadAction::Put { name, spec, changed: None } => rules::add(records, entry, name, *spec, cluster),
            WorkloadAction::Put { name, spec, changed: Some(changed) } => {
                rules::set(records, entry, &name, *spec, changed, cluster)
            }
            WorkloadAction::Remove { name, is_vouched } => rules::remove(records, &name, is_vouched, cluster),
            WorkloadAction::Order { name, order } => rules::order::apply(records, entry, &name, order, cluster),
            WorkloadAction::Plan { steps } => Ok(rules::plan::apply(records, entry, steps, cluster)),
            WorkloadAction::Rollback { name, revision } => {
                rules::deploy::roll_back_to(records, entry, &name, revision, cluster)
            }
            WorkloadAction::Secret(action) => rules::secret::apply(records, entry, action, cluster),
            WorkloadAction::Define { name, spec, changed, definition, original } => {
                let definition =
                    rules::definition::Definition { sealed: definition, original: original.map(|original| *original) };
                rules::definition::define(records, entry, name, *spec, changed, definition, cluster)
            }
            WorkloadAction::GiveBack { name } => rules::adoption::give_back(records, entry, &name, cluster),
            WorkloadAction::Exec { name, node, command } => {
                rules::container::note_exec(records, &name, node, &command, cluster)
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
        Ok(applied)
    }

    /// The workloads that the node may run, votes on or connects to.
    fn view(records: &WorkloadRecords, node: NodeId, cluster: &dyn ClusterInfo) -> WorkloadView {
        let has = |level: &Level| !records.workloads.is_empty() && cluster.check_level(*level).is_ok();
        view::view(records, node, [Level(4), Level(3), Level(2)].into_iter().find(has).unwrap_or(Level::FIRST))
    }

    fn check(records: &WorkloadRecords, cluster: &dyn ClusterInfo) -> Result<(), String> {
        rules::check(records, cluster)
    }

    fn check_removal(records: &WorkloadRecords, node: NodeId, name: &Name) -> Result<(), Refusal> {
        rules::drain::check_removal(records, node, name)
    }
}
