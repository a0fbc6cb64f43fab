//! The actions on workloads. Four of them set a specification, and the oldest one that holds all of it is written.

use std::collections::BTreeMap;

use postroad_core::codec::part;
use serde::{Deserialize, Serialize};

use super::record::Spec;
use crate::{
    id::{Name, NodeId, Version},
    workload::{
        WorkloadAction,
        backup::BackupAction,
        change::{ReplicaOrder, Step},
        container::original::Original,
        data::DataOrder,
        policy::Policy,
        record::WorkloadSpec,
        restore::RestoreAction,
        secret::{Sealed, SecretAction},
        timeline::Observation,
    },
};

#[derive(Serialize, Deserialize)]
pub(crate) enum Action {
    Add {
        name: Name,
        spec: Spec,
    },
    Set {
        name: Name,
        spec: Spec,
        changed: Version,
    },
    Remove {
        name: Name,
        is_vouched: bool,
    },
    Order {
        name: Name,
        order: ReplicaOrder,
    },
    Plan {
        steps: BTreeMap<Name, Step>,
    },
    Describe {
        name: Name,
        spec: Spec,
        #[serde(with = "part")]
        policy: Policy,
        changed: Option<Version>,
    },
    Drain {
        node: NodeId,
        is_drained: bool,
    },
    DescribeChecked {
        name: Name,
        spec: Spec,
        #[serde(with = "part")]
        policy: Policy,
        changed: Option<Version>,
        health: String,
    },
    /// Never written: `level_for` refuses it below level 2.
    Rollback {
        name: Name,
        revision: u32,
    },
    /// Never written, likewise.
    Secret(SecretAction),
    /// Never written, likewise.
    Define {
        name: Name,
        spec: Box<WorkloadSpec>,
        changed: Option<Version>,
        definition: Sealed,
        original: Option<Box<Original>>,
    },
    /// Never written, likewise.
    GiveBack {
        name: Name,
    },
    /// Never written, likewise.
    Exec {
        name: Name,
        node: NodeId,
        command: String,
    },
    /// Never written, likewise.
    Data {
        name: Name,
        order: DataOrder,
    },
    /// Never written, likewise.
    Backup(BackupAction),
    /// Never written, likewise.
    Restore {
        name: Name,
        action: RestoreAction,
    },
    /// Never written, likewise.
    Observe {
        observations: BTreeMap<Name, Vec<Observation>>,
    },
}

impl From<WorkloadAction> for Action {
    fn from(action: WorkloadAction) -> Self {
        match action {
            WorkloadAction::Put { name, mut spec, changed } => {
                let (policy, health) = (spec.policy, spec.health.take());
                let spec = Spec::from(*spec);
                match (health, changed) {
                    (Some(health), _) => Self::DescribeChecked { name, spec, policy, changed, health },
                    _ if policy != Policy::STRICT => Self::Describe { name, spec, policy, changed },
                    (None, None) => Self::Add { name, spec },
                    (None, Some(changed)) => Self::Set { name, spec, changed },
                }
            }
            WorkloadAction::Remove { name, is_vouched } => Self::Remove { name, is_vouched },
            WorkloadAction::Order { name, order } => Self::Order { name, order },
            WorkloadAction::Plan { steps } => Self::Plan { steps },
            WorkloadAction::Drain { node, is_drained } => Self::Drain { node, is_drained },
            WorkloadAction::Secret(action) => Self::Secret(action),
            WorkloadAction::Rollback { name, revision } => Self::Rollback { name, revision },
            WorkloadAction::Define { name, spec, changed, definition, original } => {
                Self::Define { name, spec, changed, definition, original }
            }
            WorkloadAction::Data { name, order } => Self::Data { name, order },
            WorkloadAction::Backup(action) => Self::Backup(action),
            WorkloadAction::Restore { name, action } => Self::Restore { name, action },
            WorkloadAction::Observe { observations } => Self::Observe { observations },
            WorkloadAction::GiveBack { name } => Self::GiveBack { name },
            WorkloadAction::Exec { name, node, command } => Self::Exec { name, node, command },
        }
    }
}

impl From<Action> for WorkloadAction {
    fn from(action: Action) -> Self {
        let put = |name, spec: Spec, policy, health, changed| Self::Put {
            name,
            spec: Box::new(WorkloadSpec { policy, health, ..spec.into() }),
            changed,
        };
        match action {
            Action::Add { name, spec } => put(name, spec, Policy::STRICT, None, None),
            Action::Set { name, spec, changed } => put(name, spec, Policy::STRICT, None, Some(changed)),
            Action::Describe { name, spec, policy, changed } => put(name, spec, policy, None, changed),
            Action::DescribeChecked { name, spec, policy, changed, health } => {
                put(name, spec, policy, Some(health), changed)
            }
            Action::Remove { name, is_vouched } => Self::Remove { name, is_vouched },
            Action::Order { name, order } => Self::Order { name, order },
            Action::Plan { steps } => Self::Plan { steps },
            Action::Drain { node, is_drained } => Self::Drain { node, is_drained },
            Action::Secret(action) => Self::Secret(action),
            Action::Rollback { name, revision } => Self::Rollback { name, revision },
            Action::Define { name, spec, changed, definition, original } => {
                Self::Define { name, spec, changed, definition, original }
            }
            Action::Data { name, order } => Self::Data { name, order },
            Action::Backup(action) => Self::Backup(action),
            Action::Restore { name, action } => Self::Restore { name, action },
            Action::Observe { observations } => Self::Observe { observations },
            Action::GiveBack { name } => Self::GiveBack { name },
            Action::Exec { name, node, command } => Self::Exec { name, node, command },
        }
    }
}
