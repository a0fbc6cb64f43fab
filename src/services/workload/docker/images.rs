//! Manages workload images on this host: pins them (resolves a name to a fixed digest), fetches them from a registry or
//! another host, serves them to other hosts, and removes them.
//!
//! - `pin`: resolves a name to the digest of a generated `manifest`
//! - `receive`: fetches an image from another host using the `transfer` protocol
//! - `load`, `destination`: the archive that the engine loads, and the image store that it goes into
//! - `push`: the same transfer from the CLI, which exports the image from its `local` engine
//! - `backup`: writes an image to a backup file, and reads it back
//! - [`files`]: file images, which hold the files of large `config` mounts and bypass the engine
//! - `spool`, `archive`: export an image from the engine
//! - `tags`, `records`: track which images this node keeps, and which it may remove
//! - `described`: reads the container settings of an image
//! - `store`, `credentials`, `reference`: engine calls, registry credentials and image names

mod archive;
mod backup;
mod credentials;
mod described;
mod destination;
pub mod files;
mod load;
#[doc(hidden)]
pub mod local;
mod manifest;
mod pin;
mod push;
mod receive;
mod records;
mod reference;
mod spool;
mod store;
mod tags;
mod transfer;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::{Arc, Mutex, Weak},
};

use postroad_actors::ports::{
    engine::{EngineError, EngineErrorKind, EngineInfo},
    links::{ImagePeers, PeerStream},
};
use postroad_cluster::{
    printable::{cleaned, some},
    workload::container::{
        PinnedImage,
        preparation::{IMAGE_GONE, IMAGE_UNREACHABLE},
    },
};
use postroad_core::collect::{Collect, StableSort};
use postroad_runtime::locks::lock;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

pub use self::credentials::Credentials;
use self::{
    archive::Archive,
    files::FileStore,
    manifest::Digest,
    receive::{ReceiveError, Received, ZSTD_HINT, receive},
    records::Content,
    reference::{OWN_REGISTRY, Reference},
    spool::Spools,
    store::Store,
    tags::{Tags, UntaggedImage},
    transfer::Sender,
};
pub(super) use self::{described::inspect_image, destination::storage_directories};
use super::client::Client;

/// The reply from a host whose engine does not have an image that it knows to be part of the workload. The transfer
/// protocol has no error codes, so other hosts, including those on old releases, match this exact text.
const IMAGE_MISSING: &str = "its engine does not have the image";

/// Limits on the length and the number of per-source reasons in an error message.
const REASON_CHARS_MAX: usize = 400;
const REASONS_MAX: usize = 4;

#[derive(Clone, Debug)]
pub struct Images(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    store: Store,
    credentials: Credentials,
    spools: Spools,
    tags: Tags,
    files: FileStore,
    /// One lock for each name that is being pulled or prepared.
    name_locks: Mutex<BTreeMap<String, Weak<AsyncMutex<()>>>>,
    /// The local tags whose registry image turned out to be for another platform. They are remembered because finding
    /// that out again would take another pull.
    wrong_platform: Mutex<BTreeSet<String>>,
}

/// Returns the local name of a pinned image. It is the same on every host, and containers are created from it.
pub fn local_name(image: &PinnedImage) -> String {
    let reference = Reference::parse(&image.reference);
    // The full name must fit in Docker's limit of 255 characters.
    let base = reference.as_ref().map(Reference::base_name).filter(|base| base.len() <= 200).unwrap_or("image");
    format!("{OWN_REGISTRY}/{base}:{}", image.digest.trim_start_matches("sha256:"))
}

impl Images {
    /// Opens the image manager. `directory` holds the records and spool files, and is created on first use.
    pub fn open(client: Client, directory: PathBuf, credentials: Credentials) -> Self {
        let store = Store { client };
        Self(Arc::new(Shared {
            tags: Tags::open(store.clone(), directory.join("tags.json")),
            files: FileStore::new(directory.join("files")),
            spools: Spools::new(store.clone(), directory),
            store,
            credentials,
            name_locks: Mutex::default(),
            wrong_platform: Mutex::default(),
        }))
    }

    /// Returns the [`local_name`] of each service's image. If `peers` is given, missing images are fetched from their
    /// registries, or otherwise from those hosts.
    ///
    /// # Errors
    /// - [`EngineErrorKind::Missing`] if an image is missing and there are no `peers`.
    /// - [`EngineErrorKind::Refused`] if an image cannot run on this host, or if it was removed here and every source
    ///   replied that it does not have the image either.
    ///
    /// Any other failure may be transient (AV-29).
    pub async fn ensure(
        &self,
        images: &BTreeMap<String, PinnedImage>,
        peers: Option<&dyn ImagePeers>,
    ) -> Result<BTreeMap<String, String>, EngineError> {
        let mut names = BTreeMap::new();
        // Handle the images that can be pulled first. The containerd store leaves a pulled image incomplete if it has
        // already received one of its layers from another host.
        let mut pulled_first: Vec<(&String, &PinnedImage)> = images.iter().collect();
        pulled_first.stable_sort_by_key(|(_, image)| image.upstream.is_none());
        for (service, image) in pulled_first {
            if image.is_files() {
                Box::pin(self.ensure_files(image, peers)).await?;
                continue;
            }
            let tag = local_name(image);
            if self.0.store.find(&tag).await?.is_none() && !self.0.tags.restore(&tag).await? {
                let missing = format!("this host does not have the image {}", image.reference);
                let peers = peers.ok_or_else(|| EngineError::new(EngineErrorKind::Missing, missing))?;
                Box::pin(self.fetch(image, &tag, peers)).await?;
            }
            names.insert(service.clone(), tag);
        }
        Ok(names)
    }

    /// Sends another host the image that it requests on this stream, provided that the image is in `allowed`.
    pub async fn serve(&self, stream: Box<dyn PeerStream>, allowed: &[PinnedImage]) {
        let mut sender = Sender(stream);
        let sending = async {
            let digest = sender.read_request().await?;
            match self.spool(digest, allowed).await {
                Ok(image) => {
                    let bytes = sender.send(&image).await?;
                    tracing::info!(%digest, bytes, "sent an image to another host");
                }
                Err(error) => sender.refuse(&error.message).await?,
            }
            io::Result::Ok(())
        };
        if let Err(error) = sending.await {
            tracing::info!(%error, "could not send an image to the host that requested it");
        }
    }

    /// Removes this node's tags from all images except `needed`. Images that only this node fetched are deleted.
    ///
    /// # Errors
    /// Fails if the engine is unreachable.
    pub async fn clean_up(&self, needed: &BTreeSet<PinnedImage>) -> Result<(), EngineError> {
        self.clean_up_files(needed).await;
        let named: BTreeSet<String> = needed.iter().map(local_name).collect_set();
        lock(&self.0.wrong_platform).retain(|tag| named.contains(tag));
        self.0.tags.clean_up(&named).await
    }

    /// Returns the name of an empty image, and creates the image if necessary.
    pub(super) async fn empty(&self) -> Result<String, EngineError> {
        let name = format!("{OWN_REGISTRY}/empty:1");
        if self.0.store.find(&name).await?.is_none() {
            self.0.store.add_empty(&name).await?;
        }
        Ok(name)
    }

    async fn spool(&self, digest: Digest, allowed: &[PinnedImage]) -> Result<Arc<Archive>, EngineError> {
        let is_wanted = |pinned: &&PinnedImage| Digest::parse(&pinned.digest) == Some(digest);
        if let Some(image) = allowed.iter().filter(is_wanted).find(|image| image.is_files()) {
            return self.open_files(image).await?.ok_or_else(|| EngineError::refused(IMAGE_MISSING));
        }
        let tags: BTreeSet<String> = allowed.iter().filter(is_wanted).map(local_name).collect_set();
        if tags.is_empty() {
            // The image is not allowed. Do not consult the engine, so that the requester learns nothing about the
            // images of other workloads. The request may also be legitimate, if this host does not know about the
            // image's revision yet.
            return Err(EngineError::refused("it does not have the image"));
        }
        for tag in tags {
            if self.0.store.find(&tag).await?.is_none() {
                self.0.tags.restore(&tag).await?;
            }
            let Some(image) = self.0.store.find(&tag).await? else { continue };
            let full = self.0.spools.spool(&image.id).await?;
            if full.manifest.digest() == digest {
                return Ok(full);
            }
            return Err(EngineError::refused("its image is for a different platform or in a different format"));
        }
        Err(EngineError::refused(IMAGE_MISSING))
    }

    async fn fetch(&self, image: &PinnedImage, tag: &str, peers: &dyn ImagePeers) -> Result<(), EngineError> {
        let _guard = self.lock_name(tag).await;
        if self.0.store.find(tag).await?.is_some() {
            return Ok(());
        }
        let info = self.0.store.client.info().await?;
        let is_native = is_same_platform(&image.platform, &info.platform);
        let mut reasons = Vec::new();
        // Whether any source failed for a reason other than not having the image.
        let mut may_exist = false;
        let mut unreachable = Vec::new();
        if let Some(upstream) = upstream_of(image)
            && !lock(&self.0.wrong_platform).contains(tag)
        {
            match self.fetch_upstream(&upstream, tag, &info, is_native).await {
                Ok(true) => return Ok(()),
                Ok(false) => {
                    lock(&self.0.wrong_platform).insert(tag.to_owned());
                }
                Err(error) => {
                    may_exist = !is_unknown_to_registry(&error);
                    reasons.push(format!("from {}: {error}", upstream.registry));
                }
            }
        }
        if !is_native && reasons.is_empty() {
            return Err(EngineError::refused(format!(
                "the image {} is for {}, but this host runs {}. Push a multi-platform image to a registry, or omit \
                 this host from --on",
                image.reference, image.platform, info.platform
            )));
        }
        let digest =
            Digest::parse(&image.digest).ok_or_else(|| EngineError::refused("the image has no valid digest"))?;
        // Other hosts only have the image for the platform that was pinned, so ask them only if this host has that
        // platform.
        let sources = if is_native { peers.sources() } else { Vec::new() };
        for (node, name) in sources {
            // Check that the engine still responds. Otherwise one host after another would export the image, only for
            // the load to fail here.
            self.0.store.find(tag).await?;
            let stream = match peers.open(node).await {
                Ok(stream) => stream,
                Err(error) => {
                    reasons.push(format!("from {name}: {error}"));
                    unreachable.push(name.to_string());
                    continue;
                }
            };
            match receive(&self.0.store, &self.0.spools, &self.0.tags, stream, (digest, image.size), &info).await {
                Ok(Received { untagged, bytes, is_exportable }) => {
                    tracing::info!(image = image.reference, from = %name, bytes, "received an image from another host");
                    let content = Content { digest, size: image.size, is_from_docker_hub: false };
                    return self.0.tags.keep(&untagged, tag, is_exportable.then_some(content), None).await;
                }
                Err(error @ ReceiveError::ZstdUnsupported) => {
                    let message = format!("{} cannot run here: {error}. {ZSTD_HINT}", image.reference);
                    return Err(EngineError::refused(message));
                }
                Err(ReceiveError::Engine(error)) => {
                    may_exist |= error.message != IMAGE_MISSING;
                    reasons.push(format!("from {name}: {error}"));
                }
            }
        }
        if may_exist {
            return Err(unavailable(image, &reasons));
        }
        // The leader decides whether a rollout keeps waiting after one of the following errors, because only the leader
        // knows the state of the other hosts.
        let reference = &image.reference;
        if !unreachable.is_empty() {
            return Err(EngineError::unavailable(format!(
                "{IMAGE_UNREACHABLE} {reference} (no response from {}). Deploy it again with --build or --push",
                some(&unreachable)
            )));
        }
        let message = format!("{IMAGE_GONE} {reference}. Deploy it again with --build or --push");
        // The error is permanent only if this host once had the image. A host that never had it may be about to restore
        // it from a backup.
        let was_removed = self.0.tags.was_set(tag).await;
        Err(if was_removed { EngineError::refused(message) } else { EngineError::unavailable(message) })
    }

    /// Fetches the image from its registry. Returns `false` if the registry does not have it for this host's platform.
    async fn fetch_upstream(
        &self,
        upstream: &Reference,
        tag: &str,
        info: &EngineInfo,
        is_native: bool,
    ) -> Result<bool, EngineError> {
        /// The messages with which Docker's two stores and Podman report that an index does not include their platform.
        const NO_PLATFORM: [&str; 3] = ["no matching manifest", "no match for platform", "no image found in"];
        let name = upstream.to_string();
        let _guard = self.lock_name(&name).await;
        let untagged = match self.0.store.find(&name).await? {
            Some(image) => UntaggedImage::existing(image),
            None => match self.pull(upstream, info.is_podman).await {
                Err(error) if !is_native && NO_PLATFORM.iter().any(|words| error.message.contains(words)) => {
                    return Ok(false);
                }
                pulled => pulled?,
            },
        };
        let platforms = match &untagged.image.platform {
            Some(platform) => Ok(vec![platform.clone()]),
            None if is_native => Ok(vec![info.platform.clone()]),
            None => self.platforms(upstream).await,
        };
        if !platforms.iter().flatten().any(|platform| is_same_platform(platform, &info.platform)) {
            self.0.tags.discard(&untagged).await;
            return platforms.map(|_| false);
        }
        self.0.tags.keep(&untagged, tag, None, None).await.map(|()| true)
    }

    /// Asks the registry which platforms it has an image for.
    async fn platforms(&self, name: &Reference) -> Result<Vec<String>, EngineError> {
        let login = self.0.credentials.header(&name.registry).await.unwrap_or_default();
        self.0.store.platforms(name, login).await
    }

    /// Pulls an image from its registry with the operator's credentials.
    async fn pull(&self, name: &Reference, is_podman: bool) -> Result<UntaggedImage, EngineError> {
        // A public image needs no credentials, so unreadable credentials only matter if the pull fails.
        let login = self.0.credentials.header(&name.registry).await;
        if let Err(reason) = &login {
            tracing::warn!(registry = name.registry, why = reason.to_string(), "pulling without credentials");
        }
        let pull = self.0.store.pull(name, login.as_ref().ok().cloned().flatten(), is_podman);
        UntaggedImage::from_transfer(&self.0.store, name, pull).await.map_err(|error| {
            const DENIED: [&str; 5] =
                ["unauthorized", "denied", "authorization failed", "credentials", "authentication"];
            let message = error.message.to_lowercase();
            let advice = match login {
                Err(reason) => format!(". No credentials were sent, because {reason}"),
                Ok(_) if error.is_transient() || !DENIED.iter().any(|word| message.contains(word)) => String::new(),
                Ok(_) => format!(
                    ". If the image is private, run `docker login {}` on this host; the node reads {}",
                    name.registry,
                    self.0.credentials.file().display()
                ),
            };
            EngineError::new(error.kind, format!("{}{advice}", cleaned(&error.message, REASON_CHARS_MAX)))
        })
    }

    /// Takes the lock for an image name. After a pull, the node removes the name that it pulled, which would break a
    /// concurrent pull of the same name.
    async fn lock_name(&self, name: &str) -> OwnedMutexGuard<()> {
        let turn = {
            let mut name_locks = lock(&self.0.name_locks);
            name_locks.retain(|_, turn| turn.strong_count() > 0);
            let turn = name_locks.get(name).and_then(Weak::upgrade).unwrap_or_default();
            name_locks.insert(name.to_owned(), Arc::downgrade(&turn));
            turn
        };
        turn.lock_owned().await
    }
}

/// Returns the registry reference from which to pull an image, if that reference can be trusted. It was reported by the
/// host that pinned the image, which may be compromised. It must therefore match the repository that the operator
/// named, and the digest if the operator gave one.
fn upstream_of(image: &PinnedImage) -> Option<Reference> {
    let upstream = Reference::parse(image.upstream.as_ref()?)?;
    let named = Reference::parse(&image.reference)?;
    let digest = upstream.digest?;
    (named.digest.is_none_or(|given| given == digest) && upstream.repository() == named.repository())
        .then_some(upstream)
}

/// Compares OS and architecture only, because engines do not report a variant such as the `v8` in `linux/arm64/v8`.
fn is_same_platform(one: &str, other: &str) -> bool {
    one.split('/').take(2).eq(other.split('/').take(2))
}

/// Returns whether a pull failed because the registry does not have the image, as opposed to a network or login
/// failure.
fn is_unknown_to_registry(error: &EngineError) -> bool {
    // The containerd store does not forward the registry's own error message.
    let is_unresolved = error.kind == EngineErrorKind::Missing && error.message.contains(": not found");
    is_unresolved || error.message.contains("manifest unknown")
}

fn unavailable(image: &PinnedImage, reasons: &[String]) -> EngineError {
    let shown: Vec<String> =
        reasons.iter().take(REASONS_MAX).map(|reason| cleaned(reason, 2 * REASON_CHARS_MAX)).collect();
    EngineError::unavailable(format!("this host cannot get the image {} {}", image.reference, shown.join("; nor ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pinned(reference: &str, upstream: &str) -> PinnedImage {
        let digest = Digest::from_content(b"").to_string();
        let upstream = Some(upstream.replace("DIGEST", &digest));
        PinnedImage { reference: reference.to_owned(), digest, upstream, ..PinnedImage::default() }
    }

    #[test]
    fn every_pinned_image_has_a_valid_local_name() {
        let long = "a".repeat(250);
        for (reference, base) in
            [("registry.invalid:5000/shop/web:2", "web"), ("0123456789ab", "image"), (&long, "image")]
        {
            let name = local_name(&pinned(reference, ""));
            assert_eq!(name, format!("postroad.invalid/{base}:{}", Digest::from_content(b"").hex()));
            assert!(Reference::parse(&name).is_some(), "{name}");
        }
    }

    #[test]
    fn pulls_only_from_the_specified_repository_and_only_by_digest() {
        assert!(upstream_of(&pinned("nginx:1", "docker.io/library/nginx@DIGEST")).is_some());
        for upstream in ["other.invalid/library/nginx@DIGEST", "docker.io/other/nginx@DIGEST", "nginx:1"] {
            assert_eq!(upstream_of(&pinned("nginx:1", upstream)), None, "{upstream}");
        }
    }
}
