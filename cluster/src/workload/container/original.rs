//! The existing container or Compose project that a workload has adopted, called the *original*.
//!
//! The original still belongs to the operator. Postroad never recreates or removes it, and gives it back on request
//! (AV-10, AV-60, AV-65). The containers that Postroad creates to replace it are called *clones*.

use serde::{Deserialize, Serialize};

use super::{is_engine_name, is_hash};
use crate::{
    id::{NodeId, Version},
    workload::limits::SERVICES_MAX,
};

/// The container or project that was running before the workload was added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Original {
    pub node: NodeId,
    /// The name of the container, or of the project.
    pub name: String,
    pub containers: Vec<OriginalContainer>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginalContainer {
    /// The full ID, so that another container with the same name is never mistaken for this container.
    pub id: String,
    /// The Compose service, or empty if the container is not part of a project.
    pub service: String,
    /// The restart policy to restore when the container is given back, in the syntax of `docker update --restart`.
    pub restart_policy: String,
}

impl Original {
    /// Whether all values that the host reported are safe to use in an engine request.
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

    /// The approximate size of this record in the cluster state, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let containers = self
            .containers
            .iter()
            .map(|container| container.id.len() + container.service.len() + container.restart_policy.len());
        self.name.len() + containers.sum::<usize>()
    }
}

/// An original (an adopted container or project), and who controls it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adoption {
    pub original: Original,
    pub state: AdoptionState,
    /// Whether a stop is queued until the takeover completes (AV-61).
    pub is_stop_queued: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AdoptionState {
    /// The original may still be running without a keeper (the watchdog process), so no other node may start a replica.
    Adopting,
    /// The original runs under a keeper, or has stopped and will not restart automatically.
    Adopted,
    /// The original will be given back once no other node can hold the lease.
    Closing,
    /// The node is giving the original back. The workload is removed afterward.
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

/// What a node must do with an original.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OriginalOrder {
    /// Take over the running original as the node's first replica. No clone starts while the original may be running.
    TakeOver,
    /// Once the original has stopped, it stays stopped, and the node's replicas are clones.
    Keep,
    /// Start no more replicas, stop any clone, release the original, and restore its restart policies.
    GiveBack {
        /// Whether to start the original if it has stopped.
        starts: bool,
    },
}

/// A node's report on an original.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginalReport {
    /// Copied from the view, so that the report is not applied to a later workload with the same name.
    pub added: Version,
    pub state: OriginalState,
    /// A human-readable description of what blocks the order, or of a conflict with another container.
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
