//! The JSON that describes a container or a Compose project before it is adopted.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

use super::storage::Mounted;

/// What to look for on an engine. Only a whole name or a container's id matches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OriginalQuery {
    /// The project of this name, or else the container.
    Any(String),
    Container(String),
    Project(String),
}

/// A container or a project, as it runs or as its files define it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    pub name: String,
    pub is_project: bool,
    /// What its replicas are made from. It is there only if there is no obstacle, apart from one about mounts
    /// that is meant for older commands.
    pub definition: Option<Definition>,
    /// The image of each service. A single container has one, under the empty name.
    pub images: BTreeMap<String, UsedImage>,
    /// The containers that run; none for a project that was read from files.
    pub containers: Vec<RunningOriginal>,
    /// The services that use the host's network.
    pub on_host_network: BTreeSet<String>,
    #[serde(default)]
    pub mounted: Mounted,
    /// Whether a service's image is pulled each time (`true`) or never. Any other is pulled if no host has it.
    #[serde(default)]
    pub pulls: BTreeMap<String, bool>,
    /// How long its containers may take to stop, one after the other where they depend on each other.
    pub stop_timeout_seconds: Option<u32>,
    /// What keeps it from becoming a workload (AV-4).
    pub obstacles: Vec<Obstacle>,
    /// What will be different in its replicas.
    pub warnings: Vec<Obstacle>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedImage {
    /// The name as the operator wrote it.
    pub reference: String,
    /// This engine's id of the image that runs. The name may have moved to another image since.
    pub id: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningOriginal {
    /// The full id.
    pub id: String,
    pub name: String,
    /// Empty outside a project.
    pub service: String,
    /// As `docker update --restart` names it.
    pub restart_policy: String,
}

/// A definition in the clear. It holds passwords, and only the real engine can read it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition(pub Vec<u8>);

impl fmt::Debug for Definition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Definition({} bytes)", self.0.len())
    }
}

/// Something that keeps a container or a project from becoming a workload, or that its operator should know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obstacle {
    pub code: String,
    pub message: String,
    pub hint: String,
}
