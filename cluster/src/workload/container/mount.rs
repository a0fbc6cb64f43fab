//! The mounts of containers, and what else they use of their host. These records are not encrypted, and containers get
//! their mounts from them alone. So the cluster can keep a workload with its data, and no update of a definition can
//! point a mount at other data unnoticed.

use postroad_core::codec::Since;
use serde::{Deserialize, Serialize};

use super::{ContainerSpec, is_engine_name};
use crate::{
    id::Name,
    printable::{cleaned, printable},
    refusal::{Code, Refusal, code},
    workload::limits::SETTING_PATH_BYTES_MAX,
};

/// The longest name of a volume, which is the name of a directory.
const VOLUME_BYTES_MAX: usize = 255;

const PROPAGATIONS: [&str; 7] = ["", "private", "rprivate", "shared", "rshared", "slave", "rslave"];

/// What a mount holds, and so what happens to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MountKind {
    /// It stays on its node, and the workload stays with it.
    #[default]
    Data,
    /// Its files are part of the definition.
    Config,
    /// Each replica gets a new volume, which goes with it.
    Scratch,
    /// The operator provides it on every host.
    Host,
}

impl MountKind {
    pub const ALL: [Self; 4] = [Self::Data, Self::Config, Self::Scratch, Self::Host];

    /// The name that people read.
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

/// How a mount was asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MountOrigin {
    /// A volume with a name.
    #[default]
    Volume,
    /// A volume without one, such as an image's `VOLUME`.
    Anonymous,
    /// A path of the host.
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
    /// What the files call it: a volume's key, or a path, which begins with a dot if it is relative. A volume without
    /// a name has the service that it was made for.
    pub name: String,
    /// The engine's name of the volume, or the absolute path on the node. A `config` has the digest of its files.
    pub source: String,
    pub is_read_only: bool,
    /// Whether an empty volume stays empty, and is not filled with the image's files.
    pub is_uncopied: bool,
    /// The directory of the volume that is mounted, if not all of it.
    pub subpath: String,
    /// As the engine names it; empty for the default.
    pub propagation: String,
    /// `z` or `Z`, if the files of a bind mount get a label for `SELinux`; otherwise empty.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub selinux: String,
}

/// What else a replica takes from its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HostUse {
    Devices,
    /// A PID namespace that is not a container's own.
    Pids,
    /// The definition's ports are published also where no original has run.
    Ports,
}

impl Mount {
    /// Equal for the mounts of the same storage, in any service and any revision.
    #[must_use]
    pub fn identity(&self) -> (MountOrigin, &str, &str) {
        (self.origin, &self.name, if self.origin == MountOrigin::Anonymous { &self.target } else { "" })
    }

    /// Whether its source is something on the node that outlasts a replica.
    #[must_use]
    pub const fn is_lasting(&self) -> bool {
        matches!(self.kind, MountKind::Data | MountKind::Host)
    }

    #[must_use]
    pub fn is_relative(&self) -> bool {
        self.origin == MountOrigin::Bind && self.name.starts_with('.')
    }

    /// The word by which `--mount` names it.
    #[must_use]
    pub fn word(&self) -> &str {
        if self.origin == MountOrigin::Anonymous { &self.target } else { &self.name }
    }

    /// Such as `/data of db`.
    #[must_use]
    pub fn place(&self) -> String {
        if self.service.is_empty() { self.target.clone() } else { format!("{} of {}", self.target, self.service) }
    }

    /// Such as `the volume shop_db`, or a path.
    #[must_use]
    pub fn storage(&self) -> String {
        if self.origin == MountOrigin::Bind { self.source.clone() } else { format!("the volume {}", self.source) }
    }

    /// Whether both give a container the same.
    pub(super) fn runs_like(&self, other: &Self) -> bool {
        let kind = if self.is_lasting() && other.is_lasting() { other.kind } else { self.kind };
        Self { kind, ..self.clone() } == *other
    }

    /// Whether its names and paths are well formed, so that an engine cannot read them as something else.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let is_text = |text: &str| text.len() <= SETTING_PATH_BYTES_MAX && printable(text) == text;
        let is_path = |text: &str| text.starts_with('/') && text.split('/').all(|part| part != "..");
        let is_name = |text: &str| {
            text.len() <= VOLUME_BYTES_MAX
                && text.starts_with(|first: char| first.is_ascii_alphanumeric())
                && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter))
        };
        let has_path = self.origin == MountOrigin::Bind && self.kind != MountKind::Config;
        self.texts().into_iter().all(is_text)
            && (self.service.is_empty() || is_engine_name(&self.service))
            && is_path(&self.target)
            && if has_path { is_path(&self.source) } else { is_name(&self.source) }
            && PROPAGATIONS.contains(&self.propagation.as_str())
            && ["", "z", "Z"].contains(&self.selinux.as_str())
    }

    pub(super) fn texts(&self) -> [&str; 6] {
        [&self.service, &self.target, &self.name, &self.source, &self.subpath, &self.propagation]
    }
}

/// Why a workload cannot run on just any node.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anchor {
    pub code: Code,
    /// It continues a sentence that begins with the workload's name.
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
            (code::AVAILABILITY_HAS_DEVICES, "uses a device of its node".to_owned(), "take the device away".to_owned())
        } else if self.host_uses.contains(&HostUse::Pids) {
            let reason = "shares a PID namespace, so its processes can outlive it".to_owned();
            (code::AVAILABILITY_SHARED_PID_NAMESPACE, reason, "take the pid setting away".to_owned())
        } else {
            let mount = data?;
            let word = cleaned(mount.word(), SETTING_PATH_BYTES_MAX);
            let remedy = format!("declare what holds no data, with --mount {word}=scratch, config or host");
            (code::AVAILABILITY_HAS_MOUNTS, format!("keeps the data of {} on its node", mount.place()), remedy)
        };
        Some(Anchor { code, reason, remedy })
    }
}

impl Anchor {
    /// Whether it is data, which can be copied to other listed nodes. Any other anchor allows one node only.
    #[must_use]
    pub fn is_data(&self) -> bool {
        self.code == code::AVAILABILITY_HAS_MOUNTS
    }

    /// Refuses a workload that would not be one replica on a named node.
    ///
    /// # Errors
    /// The anchor's code.
    pub fn check(&self, name: &Name, nodes: usize, replicas: u32, has_two_slots: bool) -> Result<(), Refusal> {
        let (limit, step) = if replicas > 1 {
            ("cannot have several replicas", "Run one replica on one node: --replicas 1 --on NODE")
        } else if nodes == 0 && self.is_data() {
            ("cannot run on any node", "Name the node that has the data: --on NODE")
        } else if nodes != 1 && !self.is_data() {
            ("needs exactly one node", "Name that node alone: --on NODE")
        } else if has_two_slots {
            ("cannot run twice during an update", "Run it as a plain container: --kind container")
        } else {
            return Ok(());
        };
        let message = format!("{name} {}, so it {limit}", self.reason);
        Err(Refusal::new(self.code, message, format!("{step}; or {}", self.remedy)))
    }

    /// The refusal of a workload that has run with this anchor, and is to run elsewhere or twice.
    #[must_use]
    pub fn holds(&self, name: &Name) -> Refusal {
        let message = format!("{name} {}, so it stays there as one replica", self.reason);
        let step = if self.is_data() {
            format!("To take the data along, list both nodes, and then move it: postroad workload move {name} NODE")
        } else {
            "Leave it there".to_owned()
        };
        let hint = format!(
            "{step}. To set it free, first {}; repeat this when that change is proven: postroad workload wait \
             {name}",
            self.remedy
        );
        Refusal::new(self.code, message, hint)
    }
}
