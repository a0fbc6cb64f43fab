//! JSON types that describe a container or a Compose project before it is adopted.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

use super::storage::Mounted;

/// What to look for on an engine. Only a complete name or a container ID matches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OriginalQuery {
    /// The project with this name or, if there is none, the container with this name.
    Any(String),
    Container(String),
    Project(String),
}

/// A container or a project, either as it is running or as its files define it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    pub name: String,
    pub is_project: bool,
    /// The definition from which replicas are created. It is only present if there are no obstacles. The mount obstacle
    /// that is reported for older CLIs does not count.
    pub definition: Option<Definition>,
    /// The image of each service. A single container has one entry with an empty name.
    pub images: BTreeMap<String, UsedImage>,
    /// The running containers. Empty for a project that was read from files.
    pub containers: Vec<RunningOriginal>,
    /// The services that use the host's network.
    pub on_host_network: BTreeSet<String>,
    #[serde(default)]
    pub mounted: Mounted,
    /// Whether a service's image is pulled always (`true`) or never (`false`). For unlisted services, the image is
    /// pulled if no host has it.
    #[serde(default)]
    pub pulls: BTreeMap<String, bool>,
    /// How long the containers may take to stop, given that containers that depend on each other stop sequentially.
    pub stop_timeout_seconds: Option<u32>,
    /// Where a project's values come from. The command adds this to the definition if the cluster can store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variables: Option<super::comparison::VariableSources>,
    /// The problems that prevent it from becoming a workload (AV-4).
    pub obstacles: Vec<Obstacle>,
    /// How the replicas will differ from the described container or project.
    pub warnings: Vec<Obstacle>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedImage {
    /// The name as the operator wrote it.
    pub reference: String,
    /// This engine's ID for the running image. The name may since have been moved to another image.
    pub id: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningOriginal {
    /// The full container ID.
    pub id: String,
    pub name: String,
    /// Empty if the container is not part of a project.
    pub service: String,
    /// The policy in the format of `docker update --restart`.
    pub restart_policy: String,
}

/// An unencrypted definition. It contains passwords, and only the real engine implementation can parse it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition(pub Vec<u8>);

impl fmt::Debug for Definition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Definition({} bytes)", self.0.len())
    }
}

/// A problem that prevents a container or a project from becoming a workload, or a warning for the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obstacle {
    pub code: String,
    pub message: String,
    pub hint: String,
}
