//! The JSON of mounts before they are recorded, and of what a host does for them before a workload changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use postroad_cluster::{
    id::Name,
    workload::{
        archivist::view::StrayLink,
        container::{ContainerSpec, PinnedImage, mount::Mount},
        data::DataRoot,
    },
};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};

/// What a container or a project mounts. The volumes that its images declare may be missing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Mounted {
    pub mounts: Vec<WantedMount>,
    /// The services and paths that have a tmpfs, which takes the place of an image's volume.
    pub covered: BTreeSet<(String, String)>,
    /// From `volumes_from`: the service that takes, the one that gives, and whether it may only read.
    pub inherited: Vec<(String, String, bool)>,
    /// The services that have several containers.
    pub scaled: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedMount {
    /// Its source is the one that Compose would use on the host that has read the files.
    pub mount: Mount,
    pub state: SourceState,
    /// The engine's settings with which a missing source is made. Without any, it has to exist.
    pub creation: Option<Value>,
}

/// How sure the source of a mount is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SourceState {
    /// It depends on the directory of the files, so the workload's own source counts.
    #[default]
    Open,
    /// The files name it outright.
    Fixed,
    /// A container has it now.
    Present,
}

/// What a host does with its volumes, files and images for a command. Only `Refill` deletes or overwrites anything.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum StorageTask {
    /// Moves a name to the image that its registry has now.
    Pull { reference: String },
    /// The result has the paths of the `VOLUME`s of each service whose image the host has.
    ImageVolumes { images: BTreeMap<String, PinnedImage> },
    /// The result is the directory in which the host keeps a workload's relative bind mounts.
    Directory { workload: Name },
    /// The result says whether the volume was there. With settings, a missing one is made.
    Volume { name: String, creation: Option<Value> },
    /// The result says whether the path was there. The engine looks for it, with a container of one of the images.
    Path { path: String, is_made: bool, workload: Name, images: Vec<PinnedImage> },
    /// The result says whether a path below the workload's directory is there.
    Find { workload: Name, path: String },
    /// Takes a part of the archive that the next `Place` unpacks.
    Upload { workload: Name, offset: u64, base64: String },
    /// Makes a path below the workload's directory, from the archive or else as an empty directory.
    Place { workload: Name, path: String, is_filled: bool },
    /// The result lists those files below a path that are missing or have another SHA-256. It is null if the node
    /// cannot see the path.
    Compare { path: String, digests: BTreeMap<String, String> },
    /// The result is the archive of a path for a definition, in Base64.
    Read { path: String },
    /// The result lists a [`Writer`] for each container that has a writable mount at this path inside it.
    Writers { target: String },
    /// The result is a [`Measured`]. It takes some seconds, and only volumes need an engine.
    Measure(Measure),
    /// The result is a `Filling`, or null if the path is missing or outside the workload's directory.
    #[doc(hidden)]
    Filling { workload: Name, path: String },
    /// Gives a path below the workload's directory the files of a compressed archive. Unless it is forced, it refuses a
    /// path whose files are not as the last `Place` or `Refill` has left them.
    #[doc(hidden)]
    Refill { workload: Name, path: String, base64: String, is_forced: bool },
    /// The result has each address that the workload could not publish, with the reason. The flag is true for UDP.
    #[doc(hidden)]
    BusyPorts { workload: Name, ports: Vec<(SocketAddr, bool)> },
    /// The result says whether the engine confines containers by SELinux.
    #[doc(hidden)]
    HasSelinux,
}

/// The fingerprints of a host's copy of a relative bind mount. A copy with many or large files has none.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Filling {
    pub is_directory: bool,
    /// That of the files which are there.
    pub present: Option<String>,
    /// That of the files which a command has put there last. Release 0.3.0 has recorded none.
    pub placed: Option<String>,
    /// The same, if that command was an update.
    pub updated: Option<String>,
}

impl Filling {
    /// Whether nobody on the host has changed, added or deleted a file.
    #[must_use]
    pub fn is_untouched(&self) -> bool {
        self.placed.is_some() && self.placed == self.present
    }
}

/// The data of a workload, or of containers that are to become one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Measure {
    pub workload: Name,
    pub roots: Vec<DataRoot>,
    /// The full ids of the containers that are not adopted yet, and so are no strangers to the data.
    pub original: Vec<String>,
}

/// What a copy would take. The figures leave out what is missing or refused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Measured {
    /// In the order of the question.
    pub roots: Vec<MeasuredRoot>,
    /// The size of the files that are being written.
    pub busy_bytes: u64,
    pub pause_ms: u64,
    /// Why no copy could be made although each root was accepted, such as a device in one. There are no figures then.
    pub refusal: Option<String>,
    /// Some of the symbolic links that lead out of their roots. The host does not know the program, so the caller judges
    /// whether they also leave the data.
    #[doc(hidden)]
    pub outward_links: Vec<StrayLink>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MeasuredRoot {
    pub is_there: bool,
    pub files: u64,
    pub bytes: u64,
    /// Why it cannot be copied, and what to do.
    pub refusal: Option<String>,
}

/// A container that may write to a volume or a path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Writer {
    pub container: String,
    /// Its Compose project; empty outside one.
    pub project: String,
    /// The name of the volume, or the path of the host.
    pub source: String,
    /// Whether it runs, or the engine will start it by itself.
    pub is_live: bool,
}

/// Leaves out what containers without mounts do not need. An older command refuses to change a workload that has fields
/// which it would drop.
#[allow(clippy::ref_option, reason = "serde passes the field")]
pub(super) fn sparse<S: Serializer>(containers: &Option<ContainerSpec>, serializer: S) -> Result<S::Ok, S::Error> {
    let mut value = json!(containers);
    if let Some(fields) = value.as_object_mut() {
        let is_empty = |value: &Value| *value == json!([]) || *value == json!({});
        fields.retain(|key, value| !["mounts", "mount_kinds", "host_uses"].contains(&key.as_str()) || !is_empty(value));
    }
    value.serialize(serializer)
}
