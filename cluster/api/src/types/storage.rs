//! JSON types for mounts that have not been recorded yet, and for the tasks that prepare them on a host before a
//! workload changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use postroad_cluster::{
    id::Name,
    workload::{
        archivist::view::StrayLink,
        container::{PinnedImage, mount::Mount},
        data::DataRoot,
    },
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The mounts of a container or a project. Volumes that are declared by its images may be missing from the list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Mounted {
    pub mounts: Vec<WantedMount>,
    /// The services and paths that have a tmpfs, which overrides an image's volume at that path.
    pub covered: BTreeSet<(String, String)>,
    /// The `volumes_from` entries, as the receiving service, the providing service, and a read-only flag.
    pub inherited: Vec<(String, String, bool)>,
    /// The services that have several containers.
    pub scaled: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedMount {
    /// The mount's source is the one that Compose would use on the host that read the files.
    pub mount: Mount,
    pub state: SourceState,
    /// The engine settings for creating the source if it is missing. Without them, the source must already exist.
    pub creation: Option<Value>,
}

/// How firmly the source of a mount is determined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SourceState {
    /// The source depends on the directory of the Compose files, so the workload's own source takes precedence.
    #[default]
    Open,
    /// The files specify the source explicitly.
    Fixed,
    /// A container currently mounts the source.
    Present,
}

/// An operation on volumes, files or images that a host performs for a command. No operation deletes or overwrites
/// anything.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum StorageTask {
    /// Updates a name to refer to the registry's current image.
    Pull { reference: String },
    /// Pins the registry's current image for a name that the host has. The result is the host's own image if that
    /// did not come from a registry, and null if the registry does not have it.
    PinFromRegistry { reference: String },
    /// The result contains the `VOLUME` paths of each service whose image is on the host.
    ImageVolumes { images: BTreeMap<String, PinnedImage> },
    /// The result is the directory in which the host keeps a workload's relative bind mounts.
    Directory { workload: Name },
    /// The result is whether the volume existed. If `creation` is set, a missing volume is created.
    Volume { name: String, creation: Option<Value> },
    /// The result is whether the path existed. The engine checks this with a container from one of the images.
    Path { path: String, is_made: bool, workload: Name, images: Vec<PinnedImage> },
    /// The result is whether a path under the workload's directory exists.
    Find { workload: Name, path: String },
    /// Uploads a part of the archive that the next `Place` unpacks.
    Upload { workload: Name, offset: u64, base64: String },
    /// Creates a path under the workload's directory, either from the archive or as an empty directory.
    Place { workload: Name, path: String, is_filled: bool },
    /// The result lists the files under a path that are missing or have a different SHA-256. It is null if the path is
    /// not visible to the node.
    Compare { path: String, digests: BTreeMap<String, String> },
    /// The result is a Base64-encoded archive of a path, for use in a definition.
    Read { path: String },
    /// The result lists a [`Writer`] for each container that has a writable mount at this container path.
    Writers { target: String },
    /// The result is a [`Measured`]. This takes a few seconds, and only needs an engine for volumes.
    Measure(Measure),
    /// The result is a `Filling`, or null if the path is missing or outside the workload's directory.
    #[doc(hidden)]
    Filling { workload: Name, path: String },
    /// Always rejected. The CLI of release 0.5.0 sends it to overwrite the files of a `data` mount.
    Refill { workload: Name, path: String, base64: String, is_forced: bool },
    /// The result lists each address that the workload could not publish, with the reason. The flag is `true` for UDP.
    #[doc(hidden)]
    BusyPorts { workload: Name, ports: Vec<(SocketAddr, bool)> },
    /// The result is whether the engine confines containers with SELinux.
    #[doc(hidden)]
    HasSelinux,
    /// The result is the Base64-encoded part of a file image's list of names that starts at this byte offset. It is
    /// empty at the end of the list, and null if the host does not have the image.
    FileNames { image: PinnedImage, offset: u64 },
    /// The result lists a [`StrayLink`] for each of these paths that is a single `SQLite` file.
    Journals { paths: Vec<String> },
    /// The result contains the `PathSettings` of each service whose image is on the host.
    ImagePaths { images: BTreeMap<String, PinnedImage> },
}

/// Describes a host's copy of a relative bind mount.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Filling {
    pub is_directory: bool,
    /// The fingerprint of the current files, if they are small.
    pub present: Option<String>,
    /// The fingerprint of the files that the mount was seeded with. Earlier releases recorded it only for small files.
    pub placed: Option<String>,
    /// The same as `placed`, if release 0.4.0 or 0.5.0 wrote those files during an update.
    pub updated: Option<String>,
    /// The number of files and symlinks, or `u32::MAX` if they exceed the size limit of a seed.
    pub file_count: u32,
}

/// A request to measure the data of a workload, or of containers that are about to become a workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Measure {
    pub workload: Name,
    pub roots: Vec<DataRoot>,
    /// The full IDs of the containers that are about to be adopted. They do not count as foreign users of the data.
    pub original: Vec<String>,
}

/// The estimated cost of a copy. Missing and rejected roots are not included.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Measured {
    /// In the same order as in the request.
    pub roots: Vec<MeasuredRoot>,
    /// The size of the files that are being written.
    pub busy_bytes: u64,
    pub pause_ms: u64,
    /// Why no copy could be made even though every root was accepted, for example because a root contains a device. In
    /// that case, there are no measurements.
    pub refusal: Option<String>,
    /// Some of the symbolic links that point outside their roots. The host does not know the program, so the caller
    /// decides whether they also point outside the data.
    #[doc(hidden)]
    pub outward_links: Vec<StrayLink>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MeasuredRoot {
    pub is_there: bool,
    pub files: u64,
    pub bytes: u64,
    /// Why the root cannot be copied, and what to do about it.
    pub refusal: Option<String>,
}

/// A container that may write to a volume or a path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Writer {
    pub container: String,
    /// The container's Compose project. Empty if it is not part of a project.
    pub project: String,
    /// The volume name or host path.
    pub source: String,
    /// Whether the container is running or the engine will start it automatically.
    pub is_live: bool,
}
