//! Container mounts, and the other host resources that containers use.
//!
//! These records are not encrypted, and they are the only source of a container's mounts. This lets the cluster keep a
//! workload on the node that has its data, and prevents an updated definition from silently pointing a mount at
//! different data.

use postroad_core::codec::Since;
use serde::{Deserialize, Serialize};

use super::{ContainerSpec, PinnedImage, is_engine_name};
use crate::{
    id::Name,
    printable::printable,
    refusal::{Code, Refusal, code},
    workload::limits::SETTING_PATH_BYTES_MAX,
};

/// The maximum length of a volume name, which is also a directory name.
const VOLUME_BYTES_MAX: usize = 255;

const PROPAGATIONS: [&str; 7] = ["", "private", "rprivate", "shared", "rshared", "slave", "rslave"];

/// What a mount contains, which determines how it is managed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MountKind {
    /// Persistent data. It stays on its node, and the workload stays with it.
    #[default]
    Data,
    /// Read-only files that belong to the revision. Small ones are stored in the definition, and others in a file image.
    Config,
    /// Temporary data. Each replica gets a new volume, which is removed with the replica.
    Scratch,
    /// Storage that the operator provides on every host.
    Host,
}

impl MountKind {
    pub const ALL: [Self; 4] = [Self::Data, Self::Config, Self::Scratch, Self::Host];

    /// The name that is shown to users.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Config => "config",
            Self::Scratch => "scratch",
            Self::Host => "host",
        }
    }
}

/// How a mount was declared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MountOrigin {
    /// A named volume.
    #[default]
    Volume,
    /// An anonymous volume, such as an image's `VOLUME`.
    Anonymous,
    /// A bind mount of a host path.
    Bind,
}

/// One mount of one service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Mount {
    pub service: String,
    /// The path in the container.
    pub target: String,
    pub kind: MountKind,
    pub origin: MountOrigin,
    /// The name used in the source files: a volume's key, or a path, which starts with a dot if it is relative. For an
    /// anonymous volume, this is the service that it was created for.
    pub name: String,
    /// The engine's name for the volume, or the absolute path on the node. For a `config` mount, the digest of its
    /// files.
    pub source: String,
    pub is_read_only: bool,
    /// Whether an empty volume stays empty instead of being populated with the image's files (`nocopy`).
    pub is_uncopied: bool,
    /// The subdirectory of the volume to mount, or empty for the entire volume.
    pub subpath: String,
    /// The engine's name for the propagation mode, or empty for the default.
    pub propagation: String,
    /// `z` or `Z` if the files of a bind mount get an `SELinux` label, and otherwise empty.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub selinux: String,
    /// The file image of a `config` mount that is too large for the definition.
    #[serde(default, with = "Since::<6>")]
    pub image: Option<PinnedImage>,
}

/// A host resource, other than a mount, that a replica uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HostUse {
    Devices,
    /// A PID namespace that is shared from outside the container.
    Pids,
    /// The definition's ports are published on every node, and not only on the node where the adopted container or
    /// project ran.
    Ports,
}

impl Mount {
    /// A key that is equal for all mounts of the same storage, across services and revisions.
    #[must_use]
    pub fn identity(&self) -> (MountOrigin, &str, &str) {
        (self.origin, &self.name, if self.origin == MountOrigin::Anonymous { &self.target } else { "" })
    }

    /// Whether the source is storage on the node that outlives a replica.
    #[must_use]
    pub const fn is_lasting(&self) -> bool {
        matches!(self.kind, MountKind::Data | MountKind::Host)
    }

    #[must_use]
    pub fn is_relative(&self) -> bool {
        self.origin == MountOrigin::Bind && self.name.starts_with('.')
    }

    /// The name that identifies this mount in `--mount`.
    #[must_use]
    pub fn word(&self) -> &str {
        if self.origin == MountOrigin::Anonymous { &self.target } else { &self.name }
    }

    /// Describes where the mount is, such as `/data of db`.
    #[must_use]
    pub fn place(&self) -> String {
        if self.service.is_empty() { self.target.clone() } else { format!("{} of {}", self.target, self.service) }
    }

    /// Describes the source, such as `the volume shop_db` or a path.
    #[must_use]
    pub fn storage(&self) -> String {
        if self.origin == MountOrigin::Bind { self.source.clone() } else { format!("the volume {}", self.source) }
    }

    /// Whether both mounts look the same to a container.
    pub(super) fn runs_like(&self, other: &Self) -> bool {
        let kind = if self.is_lasting() && other.is_lasting() { other.kind } else { self.kind };
        Self { kind, ..self.clone() } == *other
    }

    /// Whether the names and paths are well formed, so that an engine cannot misinterpret them.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let is_text = |text: &str| text.len() <= SETTING_PATH_BYTES_MAX && printable(text) == text;
        let is_path = |text: &str| text.starts_with('/') && text.split('/').all(|part| part != "..");
        let is_name = |text: &str| {
            text.len() <= VOLUME_BYTES_MAX
                && text.starts_with(|first: char| first.is_ascii_alphanumeric())
                && text.chars().all(|ch| ch.is_ascii_alphanumeric() || "._-".contains(ch))
        };
        let has_path = self.origin == MountOrigin::Bind && self.kind != MountKind::Config;
        self.texts().into_iter().all(is_text)
            && (self.service.is_empty() || is_engine_name(&self.service))
            && is_path(&self.target)
            && if has_path { is_path(&self.source) } else { is_name(&self.source) }
            && self.image.as_ref().is_none_or(|image| self.is_stored_in(image))
            && PROPAGATIONS.contains(&self.propagation.as_str())
            && ["", "z", "Z"].contains(&self.selinux.as_str())
    }

    fn is_stored_in(&self, image: &PinnedImage) -> bool {
        let is_source = image.digest.strip_prefix("sha256:") == Some(&self.source);
        self.kind == MountKind::Config && is_source && image.is_files() && image.is_valid()
    }

    pub(super) fn texts(&self) -> [&str; 6] {
        [&self.service, &self.target, &self.name, &self.source, &self.subpath, &self.propagation]
    }
}

/// A constraint that ties a workload to specific nodes.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anchor {
    pub code: Code,
    /// Completes a sentence that starts with the workload's name.
    pub reason: String,
    /// What the operator could change so that the workload may run on any node.
    pub remedy: String,
}

impl ContainerSpec {
    /// What ties these containers to a node, if anything does.
    #[doc(hidden)]
    #[must_use]
    pub fn anchor(&self) -> Option<Anchor> {
        let data = self.mounts.iter().find(|mount| mount.kind == MountKind::Data);
        let (code, reason, remedy) = if self.host_uses.contains(&HostUse::Devices) {
            (code::AVAILABILITY_HAS_DEVICES, "uses a device on its node".to_owned(), "remove the device".to_owned())
        } else if self.host_uses.contains(&HostUse::Pids) {
            let reason = "shares a PID namespace, so its processes can outlive it".to_owned();
            (code::AVAILABILITY_SHARED_PID_NAMESPACE, reason, "remove the pid setting".to_owned())
        } else {
            let mount = data?;
            // The example names no actual mount, because any of them may hold a database.
            let remedy = "mark the mounts that hold no data, with --mount NAME=scratch, config or host".to_owned();
            (code::AVAILABILITY_HAS_MOUNTS, format!("keeps the data of {} on its node", mount.place()), remedy)
        };
        Some(Anchor { code, reason, remedy })
    }
}

impl Anchor {
    /// Whether the anchor is data, which can be copied to other listed nodes. Any other anchor allows only one node.
    #[must_use]
    pub fn is_data(&self) -> bool {
        self.code == code::AVAILABILITY_HAS_MOUNTS
    }

    /// Checks that the workload runs as a single replica on a named node.
    ///
    /// # Errors
    /// Returns a refusal with the anchor's code otherwise.
    pub fn check(&self, name: &Name, nodes: usize, replicas: u32, has_two_slots: bool) -> Result<(), Refusal> {
        let (limit, step) = if replicas > 1 {
            ("cannot have multiple replicas", "Run one replica on one node: --replicas 1 --on NODE")
        } else if nodes == 0 && self.is_data() {
            ("needs an explicit list of nodes", "Specify the node that has the data: --on NODE")
        } else if nodes != 1 && !self.is_data() {
            ("needs exactly one node", "Specify only that node: --on NODE")
        } else if has_two_slots {
            ("cannot run two instances during an update", "Run it as a plain container: --kind container")
        } else {
            return Ok(());
        };
        let message = format!("{name} {}, so it {limit}", self.reason);
        Err(Refusal::new(self.code, message, format!("{step}; or {}", self.remedy)))
    }

    /// Returns the error for an attempt to move or duplicate a workload that has already run with this anchor.
    #[must_use]
    pub fn holds(&self, name: &Name) -> Refusal {
        let message = format!("{name} {}, so it must stay there as a single replica", self.reason);
        let step = if self.is_data() {
            format!("To move it with its data, list both nodes and then run: postroad workload move {name} NODE")
        } else {
            "Leave it on that node".to_owned()
        };
        let hint = format!(
            "{step}. To lift this restriction, first {}. Retry once that change is proven: postroad workload wait \
             {name}",
            self.remedy
        );
        Refusal::new(self.code, message, hint)
    }
}
