//! JSON types for workloads.

mod defaults;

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
use serde::{Deserialize, Serialize};

use crate::status::{
    certificate::CertificateStatus,
    workload::{RolloutStatus, WorkloadStatus},
};

/// A workload as configured by the operator. Newer settings are top-level fields of this struct and are omitted while
/// unset, so that an older node rejects them instead of silently dropping them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WorkloadSpec {
    /// What a replica runs.
    pub program: Program,
    /// The names of the nodes that may run the workload, in order of preference. If it is empty, any node that runs
    /// workloads may be used.
    #[serde(alias = "nodePriority")]
    pub on: Vec<String>,
    /// Whether those nodes are ranked by free capacity instead of by their order.
    #[serde(skip_serializing_if = "is_default")]
    pub unordered: bool,
    /// How soon another node takes over.
    pub failover: FailoverSpeed,
    /// The port on which a replica accepts connections, if it does.
    pub port: Option<u16>,
    /// The names of the consumer nodes, each with the address on which it accepts connections for the workload.
    pub from: BTreeMap<String, String>,
    /// How many replicas it has, and how they are replaced.
    pub policy: Policy,
    /// The path of the HTTP health check, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<String>,
    /// The timeout for a planned stop of a replica, if it differs from the default.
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
    /// How long a replica must stay healthy to prove a revision, if it differs from the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prove_after_seconds: Option<u32>,
    /// The containers of a replica. If this is `None`, the replica is a process on the host.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "defaults::omit")]
    pub containers: Option<ContainerSpec>,
    /// The links and workloads that the containers reach by name, each with its port. A request may omit the port.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub links: BTreeMap<Name, Option<u16>>,
    /// A command that runs once for each new revision, before any replica is updated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub before_rollout: Vec<String>,
    /// The aliases that some of those links have inside the containers, instead of their own names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub aliases: BTreeMap<Name, String>,
    /// How the ingress sends requests to its replicas.
    #[serde(skip_serializing_if = "is_default")]
    pub protocol: ReplicaProtocol,
    /// The maximum size up to which the ingress buffers a request body before forwarding it to a replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_buffer_bytes: Option<u64>,
    /// Whether an overloaded relay rejects connections to this workload's replicas last.
    #[serde(skip_serializing_if = "is_default")]
    pub reserved: bool,
    /// The directories in which a process keeps data, and how data is copied to a standby.
    #[serde(skip_serializing_if = "is_default", serialize_with = "defaults::omit")]
    pub data: DataSpec,
    /// The ages of the earlier copies that the standby keeps, if they differ from the default. This is not part of
    /// `data`, because an older node would silently drop it there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_earlier_seconds: Option<Vec<u32>>,
    /// Whether connections to the containers come from 127.0.0.1. By default, they only do if the workload was added
    /// below format level 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loopback: Option<bool>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// What a replica runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// The path of the program, followed by its arguments. For a container, a non-empty value overrides the image's
    /// command.
    pub command: Vec<String>,
    pub environment: BTreeMap<String, String>,
    pub limits: Limits,
}

impl WorkloadSpec {
    /// Returns the part of the specification that is stored in a revision.
    #[must_use]
    pub fn template(&self) -> Template {
        let Self { program, port, health, check, restart, stop_timeout_seconds, process, secrets, containers, .. } =
            self.clone();
        let Program { command, environment, limits } = program;
        let loopback = self.loopback;
        let program = ProgramSpec {
            command,
            environment,
            limits,
            settings: process,
            secrets,
            containers,
            loopback,
            ..ProgramSpec::default()
        };
        Template { program, port, health, check, restart, stop_timeout_seconds }
    }

    /// Returns this specification with the content of another revision.
    #[must_use]
    pub fn with(self, template: Template) -> Self {
        let Template { program, port, health, check, restart, stop_timeout_seconds } = template;
        let ProgramSpec { command, environment, limits, settings: process, secrets, containers, loopback, .. } =
            program;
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

    /// Returns the kind of containers, or `None` for a process.
    #[must_use]
    pub fn kind(&self) -> Option<ContainerKind> {
        self.containers.as_ref().map(|containers| containers.kind)
    }

    /// Briefly describes what a replica runs: a command, an image, or the images of a project.
    #[must_use]
    pub fn summary(&self) -> String {
        let images = self.containers.iter().flat_map(|containers| containers.images.values());
        let references: BTreeSet<&String> = images.map(|image| &image.reference).collect();
        let words = references.into_iter().chain(&self.program.command);
        words.map(String::as_str).collect::<Vec<_>>().join(" ")
    }

    /// Returns how long a replica must stay healthy to prove a revision.
    #[must_use]
    pub fn prove_after(&self) -> Duration {
        Duration::from_secs(self.prove_after_seconds.unwrap_or(PROVE_AFTER_SECONDS).into())
    }

    /// Returns the timeout for a planned stop of a replica.
    #[must_use]
    pub fn stop_timeout(&self) -> Duration {
        Duration::from_secs(self.stop_timeout_seconds.unwrap_or(STOP_TIMEOUT_SECONDS).into())
    }

    /// Returns whether the only replica stays on one node regardless of failures.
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
    /// The workload's runtime status.
    pub status: Option<WorkloadStatus>,
    /// The host names of its `https://` addresses.
    #[serde(default)]
    pub certificates: Vec<CertificateStatus>,
    /// Its latest rollouts, oldest first.
    #[serde(default)]
    pub rollouts: Vec<RolloutStatus>,
    /// The index of the latest log entry that this response reflects. A node that has lost its leader may lag behind.
    #[serde(default)]
    pub as_of: u64,
    /// In the response to a change, the index of the change's log entry. If the change started a rollout, this is also
    /// the rollout's ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entry: Option<u64>,
    /// The stop timeout that applies if the specification has none. Omitted if that is 30 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_stop_timeout_seconds: Option<u32>,
}

impl Workload {
    /// The specification, including the defaults that depend on when the workload was added.
    #[must_use]
    pub fn effective_spec(&self) -> WorkloadSpec {
        let stop_timeout_seconds = self.spec.stop_timeout_seconds.or(self.default_stop_timeout_seconds);
        WorkloadSpec { stop_timeout_seconds, ..self.spec.clone() }
    }

    /// Returns whether the workload runs on one node without a lease, in either mode.
    #[doc(hidden)]
    #[must_use]
    pub fn has_no_failover(&self) -> bool {
        self.spec.is_unmoved() || self.status.as_ref().is_some_and(|status| status.only_node.is_some())
    }
}

/// The latest revisions and rollouts of a workload. Both lists are sorted oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadHistory {
    pub name: Name,
    /// When the response was generated.
    pub now: WallTime,
    /// The revision that the specification describes.
    pub current: u32,
    /// The revision to which `workload rollback` returns by default.
    pub rollback_target: Option<u32>,
    pub revisions: Vec<WorkloadRevision>,
    pub rollouts: Vec<RolloutRecord>,
    pub status: Option<WorkloadStatus>,
    /// The latest deploys, failovers, moves, failbacks, promotions, restores and restarts, oldest first.
    #[doc(hidden)]
    #[serde(default)]
    pub timeline: Vec<super::timeline::TimelineEvent>,
    /// Whether the cluster's format level records events other than deploys.
    #[doc(hidden)]
    #[serde(default)]
    pub is_timeline_recorded: bool,
    /// The first listed nodes, one for each replica. Empty if the workload may run on any node.
    #[doc(hidden)]
    #[serde(default)]
    pub preferred_nodes: Vec<String>,
    /// The nodes that currently run a replica although they are not preferred.
    #[doc(hidden)]
    #[serde(default)]
    pub backup_nodes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadRevision {
    pub number: u32,
    pub made: WallTime,
    /// When the revision was proven by a replica staying healthy for long enough.
    pub proven: Option<WallTime>,
    /// The proven revision that this one was meant to replace.
    pub previous: Option<u32>,
    /// The current specification with this revision's program.
    pub spec: WorkloadSpec,
    /// Whether a rollback to this revision replaces its earlier secret values with the current ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_current_secrets: bool,
}

/// A rollout with the last output of its failed replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutRecord {
    pub rollout: RolloutStatus,
    /// The output may contain secrets, so only control nodes and operators' nodes receive it.
    pub output: Option<String>,
    /// The same output split into lines, because clients replace line breaks in every string of a response.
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
    /// When the response was generated.
    pub now: WallTime,
    pub workloads: Vec<WorkloadStatus>,
}

/// The output of a workload's replicas on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadOutput {
    pub node: String,
    /// The position at which this part ends. Later output comes after this position.
    pub position: u64,
    pub lines: Vec<String>,
    /// When each line was written, by the host's clock. Lines recorded by an earlier release have no timestamp.
    #[serde(default)]
    pub times: Vec<Option<postroad_core::time::WallTime>>,
    /// The value to pass as `before=` to get the previous part, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier: Option<String>,
    /// The log file that `position` refers to. Pass it as `file=` with `after=` to follow the log across rotations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// Whether output between `after=` and these lines was deleted before it could be read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_gap: bool,
}

/// The request for `workload add` and `workload adopt`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkloadAdd {
    pub name: String,
    pub spec: WorkloadSpec,
    /// The definition of a clone or of a Compose project. It contains passwords.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub definition_base64: Option<String>,
    /// The running container or project that is adopted as the first replica. It requires a definition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original: Option<Original>,
}

/// The request for `workload set`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkloadSet {
    /// The complete new specification.
    pub spec: WorkloadSpec,
    /// The version on which the change is based. If a newer version exists, nothing is changed.
    pub changed: u64,
    /// A new definition of the containers. It contains passwords.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub definition_base64: Option<String>,
}

/// A definition to compare with a workload's current definition.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkloadDefinition {
    pub definition_base64: String,
}

/// The request for `workload start|stop|restart|retry|move|reload`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum WorkloadOrder {
    /// Starts the workload.
    Start,
    /// Stops the workload.
    Stop,
    /// Restarts the workload on its node.
    Restart,
    /// Retries whatever has failed, without the usual delay.
    Retry,
    /// Moves the workload to another node.
    Move {
        /// The node's name.
        to: String,
    },
    /// Sends the reload signal to the replicas.
    Reload,
}

/// The request for `workload promote`, `workload move --cancel` and `workload data --discard`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum WorkloadDataOrder {
    /// Aborts the move or promotion that is in progress.
    Cancel,
    /// Makes the standby the owner. If the node is the current owner or a replaced owner, it continues with the files
    /// that it has now.
    Promote {
        /// The node's name. The default is the standby.
        #[serde(default)]
        node: Option<String>,
    },
    /// Makes the standby the owner even if its copy is missing mounts or directories. Those start out empty.
    #[doc(hidden)]
    PromoteIncomplete {
        /// The standby's name.
        node: String,
    },
    /// Deletes the data on a node that is not the owner.
    Discard {
        /// The node's name.
        node: String,
    },
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    // These names are accepted as aliases. Responses use the same naming style as the rest of the API, and a failback
    // delay selects priority mode. AV-26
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
    fn spec_without_newer_settings_serializes_only_released_fields() {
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
