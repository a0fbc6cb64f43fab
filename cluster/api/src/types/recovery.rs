//! The JSON of backups, restores and re-enrolment. What holds a secret has no `Debug`.

use postroad_cluster::{command::evidence::Finding, id::Name};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// What a backup's file holds, once it is decrypted.
#[derive(Clone, Serialize, Deserialize)]
pub struct BackupDocument {
    pub cluster: Name,
    /// The control node on which it was taken.
    pub node: Name,
    /// That node's release.
    pub release: String,
    /// The cluster's time in it, in milliseconds since 1970.
    pub time: WallTime,
    /// The cluster's state and the keys of its secrets, in base64.
    pub content: String,
}

/// What nodes have shown of the time between the backup and the restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreReport {
    pub at: WallTime,
    pub backup_time: WallTime,
    pub findings: Vec<Finding>,
    /// Whether there were more findings than the cluster keeps.
    pub is_incomplete: bool,
    pub is_accepted: bool,
    /// The nodes that have shown a snapshot that is newer than the backup.
    pub compared: Vec<String>,
    /// The other nodes from before the restore: they have not connected yet, or had nothing newer.
    pub not_compared: Vec<String>,
    /// Those of them that have not connected, so that it is unknown what they would show.
    #[serde(default)]
    pub not_connected: Vec<String>,
    /// The nodes that are members by a key from before the restore. They get no new secrets until the report is accepted.
    #[serde(default)]
    pub returning: Vec<String>,
    /// Lost control nodes whose records wait for a host.
    pub to_reenroll: Vec<String>,
}

/// The address of a control node that this node does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectControl {
    pub address: String,
}

/// The nodes whose hosts an operator declares off.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodesOff {
    pub nodes: Vec<String>,
}

/// A request for the command that re-enrols a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReEnrollToken {
    /// Whether a node that works may be re-enrolled.
    pub force: bool,
    /// The host from which the command is accepted, or `any`.
    pub from: Option<String>,
}

/// That command, as it is passed to a node that runs.
#[derive(Clone, Serialize, Deserialize)]
pub struct ReEnroll {
    pub seeds: Vec<String>,
    pub fingerprint: String,
    pub token: String,
    pub name: Name,
}
