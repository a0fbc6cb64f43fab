//! Types for container workloads: container kinds, pinned images, and a host's report on its container engine.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::codec::Since;
use serde::{Deserialize, Serialize};

use self::{
    mount::{HostUse, Mount, MountKind},
    port_access::PortAccess,
};
use super::limits::{IMAGE_NAME_BYTES_MAX, SERVICE_BYTES_MAX};
use crate::id::{NodeId, Version};

pub mod mount;
pub mod original;
pub mod port_access;
pub mod preparation;
mod retention;

/// The service name of a container that is not part of a Compose project.
pub const ONLY_SERVICE: &str = "";

/// The reference and platform of every file image.
const FILES_REFERENCE: &str = "mounted-files";
const FILES_PLATFORM: &str = "any";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ContainerKind {
    #[default]
    Container,
    /// A container that is updated on the same host: the new version starts in a second slot, and receives the
    /// connections once it is ready. Strict mode does not allow a second slot.
    Deployment,
    /// A Compose project. Each replica runs all of the project's services.
    Compose,
}

impl ContainerKind {
    /// The name that is shown to users.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Container => "container",
            Self::Deployment => "deployment",
            Self::Compose => "compose",
        }
    }
}

/// The containers of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerSpec {
    pub kind: ContainerKind,
    /// The image of each service. A single container has one, under [`ONLY_SERVICE`].
    pub images: BTreeMap<String, PinnedImage>,
    /// The service that listens on the workload's port, and in which commands run.
    pub service: String,
    /// The log entry that stored the encrypted definition of a Compose project, or of a container cloned from an
    /// adopted container. A plain image has no definition.
    pub definition: Option<Version>,
    /// The node on which the images were pinned. It may be the only node that has them.
    pub pinned_on: Option<NodeId>,
    /// Whether the containers keep running if their keeper (the watchdog process) is killed. The keeper then does not
    /// attach to their init processes with `ptrace`, which lets a debugger attach instead.
    pub is_untied: bool,
    /// Whether the workload's port is a port of the host, as with `--network host`.
    pub uses_host_network: bool,
    /// All volumes and bind mounts, sorted by service and target.
    #[serde(default, with = "Since::<3>")]
    pub mounts: Vec<Mount>,
    /// The mount kinds that the operator has declared, keyed by [`Mount::word`].
    #[serde(default, with = "Since::<3>")]
    pub mount_kinds: BTreeMap<String, MountKind>,
    #[serde(default, with = "Since::<3>")]
    pub host_uses: BTreeSet<HostUse>,
    /// The operator's answers for the ports without an address, keyed by names such as `db:5432`. The definition
    /// already has the resulting addresses.
    #[serde(default, with = "Since::<6>")]
    pub port_access: BTreeMap<String, PortAccess>,
}

impl ContainerSpec {
    /// Everything that a host must have to run these containers: the services' images, and the file images of mounts.
    pub fn all_images(&self) -> impl Iterator<Item = &PinnedImage> {
        self.images.values().chain(self.file_images())
    }

    /// The file images of the large `config` mounts.
    pub fn file_images(&self) -> impl Iterator<Item = &PinnedImage> {
        self.mounts.iter().filter_map(|mount| mount.image.as_ref())
    }

    /// Whether both specs produce the same containers. Image names and the node that pinned them are ignored.
    #[must_use]
    pub fn runs_like(&self, other: &Self) -> bool {
        fn digests(spec: &ContainerSpec) -> impl Iterator<Item = (&String, &String)> {
            spec.images.iter().map(|(service, image)| (service, &image.digest))
        }
        let Self {
            kind,
            images: _,
            service,
            definition,
            pinned_on: _,
            is_untied,
            uses_host_network,
            mounts,
            mount_kinds: _,
            host_uses,
            port_access: _,
        } = self;
        (kind, service, definition) == (&other.kind, &other.service, &other.definition)
            && (*is_untied, *uses_host_network) == (other.is_untied, other.uses_host_network)
            && digests(self).eq(digests(other))
            && (host_uses, mounts.len()) == (&other.host_uses, other.mounts.len())
            && mounts.iter().zip(&other.mounts).all(|(own, other)| own.runs_like(other))
    }

    /// The approximate size of this spec in the cluster state, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let images: usize = self.images.iter().map(|(service, image)| service.len() + image.bytes()).sum();
        let words = self.mounts.iter().flat_map(Mount::texts).chain(self.mount_kinds.keys().map(String::as_str));
        let files: usize = self.file_images().map(PinnedImage::bytes).sum();
        let ports: usize = self.port_access.keys().map(String::len).sum();
        self.service.len() + images + files + ports + words.map(str::len).sum::<usize>()
    }
}

/// An image that is pinned to a digest, so that its content cannot change (AV-5).
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PinnedImage {
    /// The reference as the operator wrote it, such as `nginx:1.27`.
    pub reference: String,
    /// `sha256:HEX` of the manifest that Postroad writes for the image. Unlike the image's id, it is the same on every
    /// engine.
    pub digest: String,
    /// `REPOSITORY@sha256:HEX`, if a registry has the image.
    pub upstream: Option<String>,
    /// The platform that `digest` is for, such as `linux/amd64`.
    pub platform: String,
    /// The total size of the uncompressed layers, in bytes.
    pub size: u64,
}

impl PinnedImage {
    /// Describes a file image, which holds the files of a large `config` mount. No container runs it.
    #[must_use]
    pub fn of_files(digest: String, size: u64) -> Self {
        Self {
            reference: FILES_REFERENCE.to_owned(),
            digest,
            upstream: None,
            platform: FILES_PLATFORM.to_owned(),
            size,
        }
    }

    /// Whether this is a file image.
    #[must_use]
    pub fn is_files(&self) -> bool {
        self.reference == FILES_REFERENCE && self.platform == FILES_PLATFORM && self.upstream.is_none()
    }

    /// Whether a host with this platform may be able to get the image. Other platforms are available only from a
    /// registry (AV-7).
    #[must_use]
    pub fn fits(&self, platform: &str) -> bool {
        // Engines do not report a variant, such as the `v8` of `linux/arm64/v8`.
        self.upstream.is_some() || self.platform.split('/').take(2).eq(platform.split('/').take(2))
    }

    /// Whether a reference differs from this image's at most in its tag or digest.
    #[doc(hidden)]
    #[must_use]
    pub fn has_repository_of(&self, reference: &str) -> bool {
        fn repository(reference: &str) -> &str {
            let name = reference.split('@').next().unwrap_or_default();
            // A colon before a slash introduces the registry's port, not a tag.
            name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(repository, _)| repository)
        }
        // An image that was referenced by its ID has no other versions.
        let own = repository(&self.reference);
        self.reference == reference || own != "sha256" && own == repository(reference)
    }

    /// Whether a string is a possible image reference and is safe to use in an engine request.
    #[must_use]
    pub fn is_reference(text: &str) -> bool {
        (1..=IMAGE_NAME_BYTES_MAX).contains(&text.len())
            && text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[')
            && text.chars().all(|ch| ch.is_ascii_alphanumeric() || "._-/:@[]".contains(ch))
    }

    /// Whether the names are safe to use in an engine request and the digests are complete.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let is_name = Self::is_reference;
        let is_pinned = |text: &str| is_name(text) && text.split_once('@').is_some_and(|(_, digest)| is_digest(digest));
        is_name(&self.reference)
            && is_name(&self.platform)
            && is_digest(&self.digest)
            && self.upstream.as_deref().is_none_or(is_pinned)
    }

    fn bytes(&self) -> usize {
        let texts = [&self.reference, &self.digest, &self.platform].into_iter().chain(&self.upstream);
        texts.map(String::len).sum::<usize>() + size_of::<u64>()
    }
}

fn is_digest(text: &str) -> bool {
    text.strip_prefix("sha256:").is_some_and(is_hash)
}

/// Whether a string is 256 bits in lowercase hexadecimal, which is the format of digests and container IDs.
fn is_hash(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Whether a string is a valid name for a container, a Compose project or a service.
#[must_use]
pub fn is_engine_name(text: &str) -> bool {
    (1..=SERVICE_BYTES_MAX).contains(&text.len())
        && !text.starts_with('-')
        && text.chars().any(|ch| ch.is_ascii_alphanumeric())
        && text.chars().all(|ch| ch.is_ascii_alphanumeric() || "._-".contains(ch))
}

/// The status of the container engine that a host is configured to use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineReport {
    /// The product and its version, such as `Docker 28.5.2`. Empty until the engine has responded.
    pub version: String,
    /// The platform, such as `linux/amd64`. Empty until the engine has responded.
    pub platform: String,
    /// Why containers currently cannot start, with a suggested fix. A problem delays operations but does not fail them
    /// (AV-33).
    pub problem: Option<String>,
}
