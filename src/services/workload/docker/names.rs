//! The names and labels of what a node creates on its engine. Only what has these labels is ever removed.

use std::collections::BTreeMap;

use postroad_actors::ports::engine::{Gate, ReplicaId};
use postroad_cluster::workload::lease::Epoch;
use postroad_core::collect::Collect;
use serde_json::Value;

/// Tells this node's containers and networks from those of another node that uses the same engine.
pub const OWNER: &str = "postroad.owner";
pub const WORKLOAD: &str = "postroad.workload";
pub const EPOCH: &str = "postroad.epoch";

/// `true` on the container that keeps this host's volumes from being pruned. It belongs to no replica.
pub(super) const HOLDER: &str = "postroad.holder";

/// `true` on a container that is meant to exit while the others of its project go on.
pub const ONE_OFF: &str = "postroad.one-off";

/// The digest of the settings with which a container of a project was created.
pub(super) const SETTINGS: &str = "postroad.settings";

/// A service's restart policy, as `docker update --restart` names it.
pub(super) const RESTART: &str = "postroad.restart";

/// In JSON, the fingerprint of the files that an update has deployed into each source of a service's mounts.
pub(super) const FILES: &str = "postroad.files";

/// The name that Compose would give a container.
pub(super) const NAME: &str = "postroad.name";

/// On what outlasts its replica: the epoch, a space, and the cgroup parent of the gate. An image that was committed
/// from such a container passes the label on, so it counts only beside the same epoch.
pub(super) const LASTING: &str = "postroad.lasting";

/// What follows a replica's name in the names of containers that are not complete yet.
pub(super) const DRAFT: &str = "_draft";

pub const COMPOSE_PROJECT: &str = "com.docker.compose.project";
pub const COMPOSE_SERVICE: &str = "com.docker.compose.service";
pub(super) const COMPOSE_NUMBER: &str = "com.docker.compose.container-number";
pub(super) const COMPOSE_NEEDS: &str = "com.docker.compose.depends_on";

/// Only a container that Compose has created has this label. Others inherit the project's from an image.
pub(super) const COMPOSE_HASH: &str = "com.docker.compose.config-hash";

/// A network's key in its project's files.
pub(super) const COMPOSE_NETWORK: &str = "com.docker.compose.network";

/// `True` on a container of `docker compose run`, which is no part of its project.
pub const COMPOSE_RUN: &str = "com.docker.compose.oneoff";

/// Where a container finds its replica's gate.
pub const GATE_MOUNT: &str = "/run/postroad";

/// The epoch of containers that are only created to see whether the engine takes them. No replica has it.
pub const TRIAL: Epoch = Epoch(0);

/// How much of the owner is part of a name.
const OWNER_CHARS: usize = 6;

#[derive(Clone, Debug)]
pub struct Names {
    owner: String,
}

impl Names {
    /// `owner` consists of lower-case letters and digits.
    pub const fn new(owner: String) -> Self {
        Self { owner }
    }

    pub fn owner(&self) -> &str {
        &self.owner
    }

    /// The name of a replica's container or Compose project. With the owner in it, it is neither a name that a person
    /// would choose, nor one that an earlier cluster has left behind.
    pub fn replica(&self, replica: &ReplicaId) -> String {
        let owner: String = self.owner.chars().take(OWNER_CHARS).collect();
        format!("{}-{}-{owner}", replica.workload, replica.epoch.0)
    }

    pub fn labels(&self, replica: &ReplicaId) -> BTreeMap<String, String> {
        [(OWNER, self.owner.clone()), (WORKLOAD, replica.workload.to_string()), (EPOCH, replica.epoch.0.to_string())]
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value))
            .collect_map()
    }

    /// The replica of this node that a container or network with these labels belongs to.
    pub(super) fn replica_of(&self, labels: &Value) -> Option<ReplicaId> {
        let creator = self.creator(labels)?;
        Some(if lasting_gate(labels).is_some() { ReplicaId::lasting(creator.workload) } else { creator })
    }

    /// The replica of this node that has created a container or network with these labels.
    fn creator(&self, labels: &Value) -> Option<ReplicaId> {
        if labels[HOLDER].is_string() {
            return None;
        }
        let workload = labels[WORKLOAD].as_str()?.parse().ok()?;
        let epoch = Epoch(labels[EPOCH].as_str()?.parse().ok()?);
        (labels[OWNER] == self.owner.as_str()).then_some(ReplicaId { workload, epoch })
    }

    /// Whether a container of this node is a template, or a copy that may still lack some of its networks.
    pub(super) fn is_draft(&self, name: &str, labels: &Value) -> bool {
        let Some(creator) = self.creator(labels) else { return false };
        name.trim_start_matches('/').starts_with(&format!("{}{DRAFT}", self.replica(&creator)))
    }
}

/// The label of what a replica of this epoch creates to outlast it.
pub(super) fn lasting_label(epoch: Epoch, gate: &Gate) -> (String, String) {
    (LASTING.to_owned(), format!("{} {}", epoch.0, gate.cgroup_parent))
}

/// The cgroup parent in that label.
pub(super) fn lasting_gate(labels: &Value) -> Option<&str> {
    let (epoch, cgroup_parent) = labels[LASTING].as_str()?.split_once(' ')?;
    (labels[EPOCH] == epoch).then_some(cgroup_parent)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_container_lasts_only_by_a_label_of_its_own_epoch() {
        let names = Names::new("owner".to_owned());
        let replica = ReplicaId { workload: "shop".parse().unwrap(), epoch: Epoch(7) };
        let lasting = ReplicaId::lasting(replica.workload.clone());
        for (label, expected) in [(Value::Null, &replica), (json!("7 /a"), &lasting), (json!("6 /a"), &replica)] {
            let mut labels = json!(names.labels(&replica));
            labels[LASTING] = label;
            assert_eq!(names.replica_of(&labels).as_ref(), Some(expected));
            assert!(names.is_draft("/shop-7-owner_draft-web-1", &labels) && !names.is_draft("/my_draft-1", &labels));
        }
    }
}
