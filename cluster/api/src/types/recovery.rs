//! JSON types for backups, restores and re-enrolment. Types that contain a secret do not implement `Debug`.

use postroad_cluster::{command::evidence::Finding, id::Name};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// The decrypted content of a backup file.
#[derive(Clone, Serialize, Deserialize)]
pub struct BackupDocument {
    pub cluster: Name,
    /// The control node on which the backup was taken.
    pub node: Name,
    /// That node's release.
    pub release: String,
    /// The cluster time in the backup, in milliseconds since the Unix epoch.
    pub time: WallTime,
    /// The cluster's state and the keys of its secrets, in base64.
    pub content: String,
}

/// What nodes have reported about the period between the backup and the restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreReport {
    pub at: WallTime,
    pub backup_time: WallTime,
    pub findings: Vec<Finding>,
    /// Whether there were more findings than the cluster keeps.
    pub is_incomplete: bool,
    pub is_accepted: bool,
    /// The nodes that have presented a snapshot that is newer than the backup.
    pub compared: Vec<String>,
    /// The other nodes from before the restore. They either have not connected yet or had no newer snapshot.
    pub not_compared: Vec<String>,
    /// The nodes in `not_compared` that have not connected yet. Their snapshots are unknown.
    #[serde(default)]
    pub not_connected: Vec<String>,
    /// The nodes whose membership relies on a key from before the restore. They receive no new secrets until the report
    /// is accepted.
    #[serde(default)]
    pub returning: Vec<String>,
    /// Lost control nodes whose records are waiting for a replacement host.
    pub to_reenroll: Vec<String>,
}

/// The address of a control node that this node does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectControl {
    pub address: String,
}

/// The nodes whose hosts an operator declares to be powered off.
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
    /// Whether a working node may be re-enrolled.
    pub force: bool,
    /// The host from which the command is accepted, or `any`.
    pub from: Option<String>,
}

/// The re-enrolment command in the form in which it is passed to a running node.
#[derive(Clone, Serialize, Deserialize)]
pub struct ReEnroll {
    pub seeds: Vec<String>,
    pub fingerprint: String,
    pub token: String,
    pub name: Name,
}
