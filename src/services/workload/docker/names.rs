//! The names and labels of the objects that a node creates in its engine. A node only removes objects that have these
//! labels.

use std::collections::BTreeMap;

use postroad_actors::ports::engine::{Gate, ReplicaId};
use postroad_cluster::{id::Name, workload::lease::Epoch};
use postroad_core::collect::Collect;
use serde_json::Value;

/// The label with the node's owner ID. It distinguishes this node's containers and networks from those of another node
/// on the same engine.
pub const OWNER: &str = "postroad.owner";
pub const WORKLOAD: &str = "postroad.workload";
pub const EPOCH: &str = "postroad.epoch";

/// Marks a placeholder container, which is not part of a replica. The value is `true` on the container that protects
/// this host's volumes from pruning.
pub(super) const HOLDER: &str = "postroad.holder";

/// The workload for which a placeholder container reserves its name.
pub(super) const RESERVED_FOR: &str = "postroad.reserved-for";

/// Set to `true` on a container that is expected to exit while the rest of its project keeps running.
pub const ONE_OFF: &str = "postroad.one-off";

/// The digest of the settings that a project's container was created with.
pub(super) const SETTINGS: &str = "postroad.settings";

/// The digest of the Traefik labels that a project's container got from its service.
pub(super) const TRAEFIK_DIGEST: &str = "postroad.traefik";

/// A service's restart policy, in the syntax of `docker update --restart`.
pub(super) const RESTART: &str = "postroad.restart";

/// A JSON map from a service's mount sources to the fingerprints of the files that release 0.4.0 or 0.5.0 wrote there.
pub(super) const FILES: &str = "postroad.files";

/// The name that Compose would give a container.
pub(super) const NAME: &str = "postroad.name";

/// The label of a persistent container or network, which outlives its replica. The value is the epoch, a space, and the
/// cgroup parent.
///
/// An image that is committed from such a container inherits the label and passes it on to other containers. The label
/// therefore counts only if its epoch matches the object's epoch label.
pub(super) const PERSISTENT: &str = "postroad.lasting";

/// The suffix after the replica's name in the names of containers that are still being set up.
pub(super) const DRAFT: &str = "_draft";

/// The name prefix of a nonexistent network. The node attaches that network to a container that it does not manage, to
/// prevent the container from starting. Users see this name in the engine's error.
pub(super) const BLOCK: &str = "blocked-by-postroad-workload.";

pub const COMPOSE_PROJECT: &str = "com.docker.compose.project";
pub const COMPOSE_SERVICE: &str = "com.docker.compose.service";
pub(super) const COMPOSE_NUMBER: &str = "com.docker.compose.container-number";
pub(super) const COMPOSE_NEEDS: &str = "com.docker.compose.depends_on";

/// Only containers that Compose created have this label. Other containers can inherit the project label from an image.
pub(super) const COMPOSE_HASH: &str = "com.docker.compose.config-hash";

/// A network's key in the project's Compose files.
pub(super) const COMPOSE_NETWORK: &str = "com.docker.compose.network";

/// Set to `True` on a `docker compose run` container, which is not part of its project.
pub const COMPOSE_RUN: &str = "com.docker.compose.oneoff";

/// The path at which containers with secret files mount their replica's gate directory. It cannot change, because
/// users' settings refer to the files by path.
pub const GATE_MOUNT: &str = "/run/postroad";

/// The path at which all other containers mount the gate directory. It is directly under the root, because a container
/// may clear any other directory or mount it read-only.
pub(super) const ROOT_GATE_MOUNT: &str = "/.postroad";

/// The epoch of dry-run containers, which are created only to check that the engine accepts them. No replica has this
/// epoch.
pub const TRIAL: Epoch = Epoch(0);

/// How many characters of the owner ID are included in a name.
const OWNER_CHARS: usize = 6;

#[derive(Clone, Debug)]
pub struct Names {
    owner: String,
}

impl Names {
    /// `owner` must consist of lowercase letters and digits.
    pub const fn new(owner: String) -> Self {
        Self { owner }
    }

    pub fn owner(&self) -> &str {
        &self.owner
    }

    /// Returns the name of a replica's container or Compose project. It includes part of the owner ID, so that it
    /// cannot collide with a name that a user chose or that an earlier cluster left behind.
    pub fn replica(&self, replica: &ReplicaId) -> String {
        format!("{}-{}-{}", replica.workload, replica.epoch.0, self.short_owner())
    }

    fn short_owner(&self) -> String {
        self.owner.chars().take(OWNER_CHARS).collect()
    }

    /// Returns the name of the nonexistent network that this node uses to prevent unmanaged containers for a
    /// workload's services from starting.
    pub(super) fn block(&self, workload: &Name) -> String {
        format!("{BLOCK}{workload}.{}", self.short_owner())
    }

    /// The inverse of [`Self::block`]. Returns `None` unless this node generated the network name.
    pub(super) fn blocked_for(&self, network: &str) -> Option<Name> {
        let (workload, owner) = network.strip_prefix(BLOCK)?.rsplit_once('.')?;
        if owner == self.short_owner() { workload.parse().ok() } else { None }
    }

    pub fn labels(&self, replica: &ReplicaId) -> BTreeMap<String, String> {
        [(OWNER, self.owner.clone()), (WORKLOAD, replica.workload.to_string()), (EPOCH, replica.epoch.0.to_string())]
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value))
            .collect_map()
    }

    /// Returns the replica that a container or network with these labels belongs to, if it is one of this node's.
    pub(super) fn replica_of(&self, labels: &Value) -> Option<ReplicaId> {
        let creator = self.creator(labels)?;
        Some(if persistent_gate(labels).is_some() { ReplicaId::lasting(creator.workload) } else { creator })
    }

    /// Returns the replica that created a container or network with these labels, if it is one of this node's.
    fn creator(&self, labels: &Value) -> Option<ReplicaId> {
        if labels[HOLDER].is_string() {
            return None;
        }
        let workload = labels[WORKLOAD].as_str()?.parse().ok()?;
        let epoch = Epoch(labels[EPOCH].as_str()?.parse().ok()?);
        (labels[OWNER] == self.owner.as_str()).then_some(ReplicaId { workload, epoch })
    }

    /// Returns whether one of this node's containers is a draft: either a template, or a copy of a template that may
    /// not be connected to all of its networks yet.
    pub(super) fn is_draft(&self, name: &str, labels: &Value) -> bool {
        let Some(creator) = self.creator(labels) else { return false };
        name.trim_start_matches('/').starts_with(&format!("{}{DRAFT}", self.replica(&creator)))
    }
}

/// Returns whether a listed or inspected container has been blocked from starting, on behalf of any workload.
pub(super) fn is_blocked(container: &Value) -> bool {
    let networks = container["NetworkSettings"]["Networks"].as_object();
    networks.is_some_and(|networks| networks.keys().any(|name| name.starts_with(BLOCK)))
}

/// Returns the label for a persistent object that a replica with this epoch creates.
pub(super) fn persistent_label(epoch: Epoch, gate: &Gate) -> (String, String) {
    (PERSISTENT.to_owned(), format!("{} {}", epoch.0, gate.cgroup_parent))
}

/// Returns the cgroup parent from the label of a persistent object.
pub(super) fn persistent_gate(labels: &Value) -> Option<&str> {
    let (epoch, cgroup_parent) = labels[PERSISTENT].as_str()?.split_once(' ')?;
    (labels[EPOCH] == epoch).then_some(cgroup_parent)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn container_is_persistent_only_if_its_label_matches_its_epoch() {
        let names = Names::new("owner".to_owned());
        let replica = ReplicaId { workload: "shop".parse().unwrap(), epoch: Epoch(7) };
        let lasting = ReplicaId::lasting(replica.workload.clone());
        for (label, expected) in [(Value::Null, &replica), (json!("7 /a"), &lasting), (json!("6 /a"), &replica)] {
            let mut labels = json!(names.labels(&replica));
            labels[PERSISTENT] = label;
            assert_eq!(names.replica_of(&labels).as_ref(), Some(expected));
            assert!(names.is_draft("/shop-7-owner_draft-web-1", &labels) && !names.is_draft("/my_draft-1", &labels));
        }
    }
}
