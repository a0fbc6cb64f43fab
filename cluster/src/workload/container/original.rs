//! The container or Compose project that a workload has adopted, called the *original*. It still belongs to the
//! operator: Postroad never recreates or removes it, and gives it back on request (AV-10, AV-60, AV-65).

use serde::{Deserialize, Serialize};

use super::{is_engine_name, is_hash};
use crate::{
    id::{NodeId, Version},
    workload::limits::SERVICES_MAX,
};

/// What ran before the workload was added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Original {
    pub node: NodeId,
    /// The name of the container, or of the project.
    pub name: String,
    pub containers: Vec<OriginalContainer>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginalContainer {
    /// The full id, so that another container of the same name is never taken for this one.
    pub id: String,
    /// Its Compose service; empty outside a project.
    pub service: String,
    /// The restart policy that it gets back, as `docker update --restart` names it.
    pub restart_policy: String,
}

impl Original {
    /// Whether everything that its host has said of it is safe in a request to an engine.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let is_policy = |text: &str| match text.split_once(':') {
            Some((name, tries)) => name == "on-failure" && tries.len() <= 10 && tries.parse::<u32>().is_ok(),
            None => ["no", "always", "unless-stopped", "on-failure"].contains(&text),
        };
        let is_valid = |OriginalContainer { id, service, restart_policy }: &OriginalContainer| {
            is_hash(id) && (service.is_empty() || is_engine_name(service)) && is_policy(restart_policy)
        };
        is_engine_name(&self.name)
            && (1..=SERVICES_MAX).contains(&self.containers.len())
            && self.containers.iter().all(is_valid)
    }

    /// About how many bytes of the state it takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let containers = self
            .containers
            .iter()
            .map(|container| container.id.len() + container.service.len() + container.restart_policy.len());
        self.name.len() + containers.sum::<usize>()
    }
}

/// An original, and who controls it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adoption {
    pub original: Original,
    pub state: AdoptionState,
    /// Whether a stop waits for the takeover (AV-61).
    pub is_stop_queued: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AdoptionState {
    /// The original may still run without a keeper, so no other node may start a replica.
    Adopting,
    /// The original runs under a keeper, or has stopped and will not start by itself.
    Adopted,
    /// The original is to be given back, once no other node can hold the lease.
    Closing,
    /// Its node gives the original back. The workload is removed afterwards.
    GivingBack,
}

impl AdoptionState {
    /// Whether the workload is being disabled.
    #[must_use]
    pub const fn is_ending(self) -> bool {
        matches!(self, Self::Closing | Self::GivingBack)
    }
}

/// An original as its own node sees it, whether or not that node may still run the workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginalView {
    /// The log entry that added the workload. The original is a replica of this version.
    pub added: Version,
    pub original: Original,
    pub order: OriginalOrder,
}

/// What a node is to do with an original.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OriginalOrder {
    /// The node's first replica is the original, as it runs. No clone starts while the original may be running.
    TakeOver,
    /// Once the original has stopped, it stays stopped, and the node's replicas are clones.
    Keep,
    /// The node starts no more replicas. It stops a clone, lets go of the original, and restores its restart policies.
    GiveBack {
        /// Whether an original that has stopped is started.
        starts: bool,
    },
}

/// What a node says of an original.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginalReport {
    /// As in the view, so that the report does not count for a later workload of the same name.
    pub added: Version,
    pub state: OriginalState,
    /// What keeps the node from carrying out its order, or a conflict with another container, for people.
    pub problem: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OriginalState {
    /// The node has not taken it over.
    Waiting,
    /// It is the node's replica, and has a keeper.
    Running,
    /// It has stopped, and its restart policy is off.
    Stopped,
    /// The engine no longer has it.
    Lost,
    /// It is back under the operator's control, and no clone runs on the node.
    GivenBack,
}
