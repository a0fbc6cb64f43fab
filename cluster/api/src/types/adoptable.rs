//! JSON types for containers that run on the hosts but are not workloads.

use postroad_cluster::{id::Name, printable::cleaned, workload::limits::SERVICE_BYTES_MAX};
use serde::{Deserialize, Serialize};

/// A running container that was not created by a node. Its command, labels and variables are omitted, because they may
/// contain secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningContainer {
    pub name: String,
    /// The container's Compose project. Both this and `service` are empty if it is not part of a project.
    pub project: String,
    pub service: String,
    pub image: String,
    /// The ports, such as `80/tcp`, or `8080->80/tcp` for a published port.
    pub ports: Vec<String>,
}

impl RunningContainer {
    /// The maximum number of containers listed per host. It keeps the response far below the size limit for messages
    /// between nodes.
    pub const PER_HOST_MAX: usize = 256;

    /// A published range expands to one entry per port, and the first few are enough to recognize it.
    const PORTS_MAX: usize = 8;

    /// Returns a copy with truncated, printable strings. Both the host and the command call this, because the host may
    /// be compromised.
    #[must_use]
    pub fn bounded(&self) -> Self {
        // Keep one character more than a name may have, so that a truncated name cannot be mistaken for a valid one.
        let cut = |text: &String| cleaned(text, SERVICE_BYTES_MAX + 1);
        Self {
            name: cut(&self.name),
            project: cut(&self.project),
            service: cut(&self.service),
            image: cut(&self.image),
            ports: self.ports.iter().take(Self::PORTS_MAX).map(cut).collect(),
        }
    }
}

/// The result of `workload list --adoptable`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptablePage {
    /// Sorted by node, and then by name.
    pub adoptable: Vec<Adoptable>,
}

/// A container, or a whole Compose project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adoptable {
    pub node: String,
    pub is_project: bool,
    /// Its name on the engine.
    pub name: String,
    /// A suggested workload name that is not in use yet.
    pub workload: Name,
    /// Empty for a single container.
    pub services: Vec<String>,
    pub images: Vec<String>,
    pub ports: Vec<String>,
}

impl Adoptable {
    /// Returns the kind, which is also the name of the `workload adopt` flag that selects it.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        if self.is_project { "project" } else { "container" }
    }

    /// Returns the services of a project, or the image of a container.
    #[must_use]
    pub fn contents(&self) -> String {
        if self.is_project { self.services.join(", ") } else { self.images.join(", ") }
    }
}
