//! The JSON of what runs on the hosts and is no workload.

use postroad_cluster::{id::Name, printable::cleaned, workload::limits::SERVICE_BYTES_MAX};
use serde::{Deserialize, Serialize};

/// A running container that no node has created. Its command, labels and variables may hold secrets, and are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningContainer {
    pub name: String,
    /// Its Compose project and its service; both are empty outside a project.
    pub project: String,
    pub service: String,
    pub image: String,
    /// Such as `80/tcp`, or `8080->80/tcp` if it is published.
    pub ports: Vec<String>,
}

impl RunningContainer {
    /// The most that are listed of one host. Their answer stays far below the size of a message between nodes.
    pub const PER_HOST_MAX: usize = 256;

    /// A published range has a port for each of its numbers, and the first ones are enough to recognize it.
    const PORTS_MAX: usize = 8;

    /// The same with short, printable texts. Both the host and the command call this, since the host may be compromised.
    #[must_use]
    pub fn bounded(&self) -> Self {
        // One character more than a name may have, so that a name that was cut does not pass for a whole one.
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
    /// In the order of their nodes, and then of their names.
    pub adoptable: Vec<Adoptable>,
}

/// A container, or a whole Compose project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adoptable {
    pub node: String,
    pub is_project: bool,
    /// Its name on the engine.
    pub name: String,
    /// A name for its workload, which no workload has yet.
    pub workload: Name,
    /// Empty for a single container.
    pub services: Vec<String>,
    pub images: Vec<String>,
    pub ports: Vec<String>,
}

impl Adoptable {
    /// Its kind, which is also the flag of `workload adopt` that takes its name.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        if self.is_project { "project" } else { "container" }
    }

    /// The services of a project, or the image of a container.
    #[must_use]
    pub fn contents(&self) -> String {
        if self.is_project { self.services.join(", ") } else { self.images.join(", ") }
    }
}
