//! The JSON of workloads.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use postroad_cluster::{
    id::Name,
    workload::{
        check_plan::CheckSpec,
        container::{ContainerKind, ContainerSpec, original::Original},
        data::DataSpec,
        limits::{PROVE_AFTER_SECONDS, STOP_TIMEOUT_SECONDS},
        policy::Policy,
        record::{FailoverSpeed, Limits, ProgramSpec},
        request::ReplicaProtocol,
        restart::RestartBackoff,
        revision::Template,
        secret::SecretUse,
        settings::ProcessSettings,
    },
};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize, Serializer};

use crate::status::{
    certificate::CertificateStatus,
    workload::{RolloutStatus, WorkloadStatus},
};

/// A workload as its operator described it. Newer settings are fields of this struct and are left out while unset, so
/// that an older node refuses them instead of dropping them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WorkloadSpec {
    /// What a replica runs.
    pub program: Program,
    /// The names of the nodes that may run it, the preferred one first; without any, all that run workloads.
    #[serde(alias = "nodePriority")]
    pub on: Vec<String>,
    /// Whether those nodes are ranked by their free capacity, and not by their order.
    #[serde(skip_serializing_if = "is_default")]
    pub unordered: bool,
    /// How soon another node takes over.
    pub failover: FailoverSpeed,
    /// The port on which a replica accepts connections, if it does.
    pub port: Option<u16>,
    /// The names of the nodes whose programs connect to it, each with the address at which the node accepts them.
    pub from: BTreeMap<String, String>,
    /// How many replicas it has, and how they are replaced.
    pub policy: Policy,
    /// The path at which a replica says over HTTP whether it is healthy, if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<String>,
    /// How long a replica has for a planned stop, where that is not the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_timeout_seconds: Option<u32>,
    /// The user, directory and signals of a replica's process.
    #[serde(skip_serializing_if = "is_default")]
    pub process: ProcessSettings,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<SecretUse>,
    /// The health check, apart from its HTTP path.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<CheckSpec>,
    #[serde(skip_serializing_if = "is_default")]
    pub restart: RestartBackoff,
    /// How long a replica must stay healthy to prove a revision, where that is not the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prove_after_seconds: Option<u32>,
    /// The containers of a replica. Without them it is a process of its host.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "super::storage::sparse")]
    pub containers: Option<ContainerSpec>,
    /// The links and workloads that its containers reach by name, each with its port. A request may leave a port out.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub links: BTreeMap<Name, Option<u16>>,
    /// A command that runs once with each new revision before any replica gets it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub before_rollout: Vec<String>,
    /// The names that some of those links have inside the containers, in place of their own.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub aliases: BTreeMap<Name, String>,
    /// How the ingress sends requests to its replicas.
    #[serde(skip_serializing_if = "is_default")]
    pub protocol: ReplicaProtocol,
    /// Up to which size the ingress collects the body of a request before a replica gets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_buffer_bytes: Option<u64>,
    /// Whether an overloaded relay refuses the connections to its replicas last.
    #[serde(skip_serializing_if = "is_default")]
    pub reserved: bool,
    /// The directories in which a process keeps data, and how data is copied to a standby.
    #[serde(skip_serializing_if = "is_default", serialize_with = "without_earlier_seconds")]
    pub data: DataSpec,
    /// The ages of the earlier copies that the standby keeps, where those are not the default. It is no part of `data`,
    /// in which an older node would drop it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_earlier_seconds: Option<Vec<u32>>,
    /// Whether connections reach its containers from 127.0.0.1. By default they do only if it was added below format
    /// level 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loopback: Option<bool>,
}

/// An older command refuses to change a workload that has a field which it does not know, even an empty one.
fn without_earlier_seconds<S: Serializer>(data: &DataSpec, serializer: S) -> Result<S::Ok, S::Error> {
    let mut value = serde_json::json!(data);
    if let Some(fields) = value.as_object_mut() {
        fields.remove("earlier_seconds");
    }
    value.serialize(serializer)
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// What a replica runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// The path of the program, then its arguments. For a container, it replaces the image's command unless it is
    /// empty.
    pub command: Vec<String>,
    pub environment: BTreeMap<String, String>,
    pub limits: Limits,
}

impl WorkloadSpec {
    /// The part of the specification that a revision holds.
    #[must_use]
    pub fn template(&self) -> Template {
        let Self { program, port, health, check, restart, stop_timeout_seconds, process, secrets, containers, .. } =
            self.clone();
        let Program { command, environment, limits } = program;
        let loopback = self.loopback;
        let program = ProgramSpec { command, environment, limits, settings: process, secrets, containers, loopback };
        Template { program, port, health, check, restart, stop_timeout_seconds }
    }

    /// The same specification with the content of another revision.
    #[must_use]
    pub fn with(self, template: Template) -> Self {
        let Template { program, port, health, check, restart, stop_timeout_seconds } = template;
        let ProgramSpec { command, environment, limits, settings: process, secrets, containers, loopback } = program;
        let program = Program { command, environment, limits };
        Self {
            program,
            port,
            health,
            stop_timeout_seconds,
            process,
            secrets,
            check,
            restart,
            containers,
            loopback,
            ..self
        }
    }

    /// The kind of its containers; nothing for a process.
    #[must_use]
    pub fn kind(&self) -> Option<ContainerKind> {
        self.containers.as_ref().map(|containers| containers.kind)
    }

    /// What a replica runs, in a few words: a command, an image, or the images of a project.
    #[must_use]
    pub fn summary(&self) -> String {
        let images = self.containers.iter().flat_map(|containers| containers.images.values());
        let references: BTreeSet<&String> = images.map(|image| &image.reference).collect();
        let words = references.into_iter().chain(&self.program.command);
        words.map(String::as_str).collect::<Vec<_>>().join(" ")
    }

    /// How long a replica must stay healthy to prove a revision.
    #[must_use]
    pub fn prove_after(&self) -> Duration {
        Duration::from_secs(self.prove_after_seconds.unwrap_or(PROVE_AFTER_SECONDS).into())
    }

    /// How long a replica has for a planned stop.
    #[must_use]
    pub fn stop_timeout(&self) -> Duration {
        Duration::from_secs(self.stop_timeout_seconds.unwrap_or(STOP_TIMEOUT_SECONDS).into())
    }

    /// Whether its only replica stays on one node, whatever happens.
    #[must_use]
    pub const fn is_unmoved(&self) -> bool {
        self.policy.available_mode && self.on.len() == 1
    }
}

/// A workload, and where it runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workload {
    pub name: Name,
    pub spec: WorkloadSpec,
    /// When it was added.
    pub made: WallTime,
    /// The version of its specification.
    pub changed: u64,
    /// Its state.
    pub status: Option<WorkloadStatus>,
    /// The host names of its `https://` addresses.
    #[serde(default)]
    pub certificates: Vec<CertificateStatus>,
    /// Its latest rollouts, the oldest first.
    #[serde(default)]
    pub rollouts: Vec<RolloutStatus>,
    /// The index of the latest log entry that this answer reflects. A node that has lost its leader may lag behind.
    #[serde(default)]
    pub as_of: u64,
    /// In the answer to a change, the index of the change's log entry. A rollout that the change began has this id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entry: Option<u64>,
}

impl Workload {
    /// Whether it runs on one node without a lease, in either mode.
    #[doc(hidden)]
    #[must_use]
    pub fn has_no_failover(&self) -> bool {
        self.spec.is_unmoved() || self.status.as_ref().is_some_and(|status| status.only_node.is_some())
    }
}

/// The latest revisions and rollouts of a workload, each list with the oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadHistory {
    pub name: Name,
    /// The time of the answer.
    pub now: WallTime,
    /// The revision that the specification describes.
    pub current: u32,
    /// The revision to which `workload rollback` returns if it names none.
    pub rollback_target: Option<u32>,
    pub revisions: Vec<WorkloadRevision>,
    pub rollouts: Vec<RolloutRecord>,
    pub status: Option<WorkloadStatus>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadRevision {
    pub number: u32,
    pub made: WallTime,
    /// When a replica had been healthy for long enough.
    pub proven: Option<WallTime>,
    /// The proven revision that this one was to replace.
    pub previous: Option<u32>,
    /// The specification after a rollback to this revision.
    pub spec: WorkloadSpec,
}

/// A rollout with the last output of its failed replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutRecord {
    pub rollout: RolloutStatus,
    /// Output may be secret, so only control nodes and operators' nodes get it.
    pub output: Option<String>,
    /// The same output line by line, because a client replaces the line ends in every string of an answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub output_lines: Vec<String>,
}

/// What `workload rollback` asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkloadRollback {
    /// By default, the proven revision before the current one.
    #[serde(default)]
    pub revision: Option<u32>,
}

/// Every workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadPage {
    /// The time of the answer.
    pub now: WallTime,
    pub workloads: Vec<WorkloadStatus>,
}

/// What a workload's replicas have written on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadOutput {
    pub node: String,
    /// Where this part ends; what is written later comes after it.
    pub position: u64,
    pub lines: Vec<String>,
    /// When each line was written, by its host's clock. What an earlier release has recorded has no time.
    #[serde(default)]
    pub times: Vec<Option<postroad_core::time::WallTime>>,
    /// What to pass as `before=` for the part before this one, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier: Option<String>,
}

/// What `workload add` and `workload adopt` ask for.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkloadAdd {
    pub name: String,
    pub spec: WorkloadSpec,
    /// The definition of a clone or of a Compose project. It holds passwords.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub definition_base64: Option<String>,
    /// What becomes the first replica as it runs. It needs a definition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original: Option<Original>,
}

/// What `workload set` asks for.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkloadSet {
    /// What it becomes, as a whole.
    pub spec: WorkloadSpec,
    /// The version that was changed: if there is a newer one, nothing is done.
    pub changed: u64,
    /// A new definition of its containers. It holds passwords.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub definition_base64: Option<String>,
}

/// A definition that is to be compared with that of a workload.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkloadDefinition {
    pub definition_base64: String,
}

/// What `workload start|stop|restart|retry|move|reload` ask for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum WorkloadOrder {
    /// It runs.
    Start,
    /// It does not run.
    Stop,
    /// It restarts on its node.
    Restart,
    /// What has failed is tried again without the usual wait.
    Retry,
    /// It runs on another node.
    Move {
        /// The node's name.
        to: String,
    },
    /// Its replicas get the reload signal.
    Reload,
}

/// What `workload promote`, `workload move --cancel` and `workload data --discard` ask for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum WorkloadDataOrder {
    /// The move or promotion that is under way is given up.
    Cancel,
    /// The standby becomes the owner. The owner itself, or a replaced one, goes on with the files that it has now.
    Promote {
        /// The node's name; by default, the standby's.
        #[serde(default)]
        node: Option<String>,
    },
    /// The standby becomes the owner, even if its copy lacks mounts or directories. They begin empty.
    #[doc(hidden)]
    PromoteIncomplete {
        /// The standby's name.
        node: String,
    },
    /// A node that is not the owner deletes its data.
    Discard {
        /// The node's name.
        node: String,
    },
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    // These names are read too. Answers spell them as the whole API does, and a failback delay is the priority mode.
    // AV-26
    #[test]
    fn the_fields_of_a_policy_keep_their_names() {
        let policy = json!({
            "failbackDelaySeconds": 60, "replacementGraceSeconds": 20, "maxUnavailable": 2, "maxSurge": 3,
            "drainSeconds": 9, "availableMode": true,
        });
        let spec: WorkloadSpec =
            serde_json::from_value(json!({ "nodePriority": ["b", "a"], "policy": policy })).unwrap();
        let answered = json!({
            "failback_delay_seconds": 60, "replacement_grace_seconds": 20, "max_unavailable": 2, "max_surge": 3,
            "drain_seconds": 9, "available_mode": true, "copies": 1,
        });
        assert_eq!((json!(spec.on), json!(spec.policy)), (json!(["b", "a"]), answered));
    }

    #[test]
    fn a_specification_without_newer_settings_has_only_the_fields_of_earlier_releases() {
        let spec = json!(WorkloadSpec::default());
        let fields = |object: &serde_json::Value| object.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
        assert_eq!(fields(&spec), ["failover", "from", "on", "policy", "port", "program"]);
        assert_eq!(fields(&spec["program"]), ["command", "environment", "limits"]);
        let data = DataSpec { copy_every_seconds: Some(60), ..DataSpec::default() };
        let spec = json!(WorkloadSpec { data, ..WorkloadSpec::default() });
        let released =
            ["copy_every_seconds", "directories", "max_loss_seconds", "max_pause_ms", "promote_after_seconds"];
        assert_eq!(fields(&spec["data"]), released);
    }
}
