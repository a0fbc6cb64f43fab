//! Pins an image: resolves its name to a digest that identifies the same content on every host (AV-5).

use std::{collections::BTreeSet, time::SystemTime};

use postroad_actors::ports::engine::{EngineError, EngineErrorKind, EngineInfo};
use postroad_cluster::{printable::cleaned, workload::container::PinnedImage};

use super::{
    Images, is_unknown_to_registry, local_name,
    manifest::Digest,
    records::Content,
    reference::{DOCKER_HUB, OWN_REGISTRY, Reference, is_id},
    store::LocalImage,
    tags::UntaggedImage,
};

/// How much of a malformed name an error shows.
const SHOWN_CHARS_MAX: usize = 100;

impl Images {
    /// Returns a fingerprint of the local image with this name, if there is one. The fingerprint is equal on all hosts
    /// that have the same image. Nothing is pulled.
    ///
    /// # Errors
    /// Fails if the name is malformed or the engine is unreachable.
    pub async fn find(&self, reference: &str) -> Result<Option<String>, EngineError> {
        Ok(self.0.store.find(&engine_name(reference)?).await?.map(|image| image.fingerprint))
    }

    /// Pins the local image with this ID. Without an ID, pins the local image with this name, and pulls it if it is
    /// missing.
    ///
    /// # Errors
    /// Fails if there is no such image or the engine is unreachable.
    pub async fn pin(&self, reference: &str, id: Option<&str>) -> Result<PinnedImage, EngineError> {
        let images = self.clone();
        let reference = reference.to_owned();
        let id = id.map(str::to_owned);
        // Spawn a task, because a pin that is canceled along with its caller would leave an untracked image.
        let pinning = tokio::spawn(async move { images.pin_now(&reference, id.as_deref()).await });
        pinning.await.unwrap_or_else(|lost| Err(EngineError::unavailable(format!("pinning was interrupted: {lost}"))))
    }

    /// Pins the registry's current image for a name that this host has. Returns the local image if it did not come
    /// from a registry, and `None` if the registry does not have that image or the tag. The local name keeps its image,
    /// because it belongs to the operator.
    pub(crate) async fn pin_from_registry(&self, reference: &str) -> Result<Option<PinnedImage>, EngineError> {
        let images = self.clone();
        let reference = reference.to_owned();
        // Spawn a task for the same reason as `pin`.
        let pinning = tokio::spawn(async move { images.pin_from_registry_now(&reference).await });
        pinning.await.unwrap_or_else(|lost| Err(EngineError::unavailable(format!("pinning was interrupted: {lost}"))))
    }

    async fn pin_from_registry_now(&self, reference: &str) -> Result<Option<PinnedImage>, EngineError> {
        let name = engine_name(reference)?;
        let info = self.0.store.client.info().await?;
        let _guard = self.lock_name(&name).await;
        let Some(local) = self.0.store.find(&name).await? else { return Ok(None) };
        // The pin also keeps the local image in the engine while the pull takes its name.
        let local_pin = self.pin_image(reference, UntaggedImage::existing(local.clone()), &info).await?;
        let Some(parsed) = Reference::parse(reference) else { return Ok(Some(local_pin)) };
        let mut upstream = local_pin.upstream.clone();
        if upstream.is_none() && info.is_podman {
            upstream = possible_hub_origin(&parsed, &local);
        }
        let Some(upstream) = upstream.as_deref().and_then(Reference::parse) else { return Ok(Some(local_pin)) };
        let pulling = async {
            self.confirm_origin(&upstream, &local, info.is_podman).await?;
            self.pull(&parsed, info.is_podman).await
        };
        let pulled = match pulling.await {
            Ok(pulled) => pulled,
            Err(error) if is_unknown_to_registry(&error) => return Ok(None),
            // Docker Hub denies access to a repository that does not exist, such as the name of a local build.
            Err(error) if local_pin.upstream.is_none() && error.message.contains("denied") => return Ok(None),
            Err(error) => {
                let message = format!("could not look up {name} in its registry: {error}");
                return Err(EngineError::new(error.kind, message));
            }
        };
        if pulled.image.id == local.id {
            return Ok(Some(local_pin));
        }
        let pinned = self.pin_image(reference, pulled, &info).await;
        self.0.store.tag(&local.id, &name).await?;
        pinned.map(Some)
    }

    /// Asks the registry for a local image's digest, unless the digest already proves that the image came from there.
    /// See [`upstream`].
    async fn confirm_origin(
        &self,
        upstream: &Reference,
        local: &LocalImage,
        is_podman: bool,
    ) -> Result<(), EngineError> {
        if is_podman {
            // Podman cannot query a registry, but a pull of an image that it has transfers only the manifest.
            self.pull(upstream, is_podman).await?;
        } else if upstream.registry != DOCKER_HUB && upstream.version() == local.id {
            self.platforms(upstream).await?;
        }
        Ok(())
    }

    /// Updates a name to the registry's current image, like `docker pull`.
    pub(crate) async fn refresh(&self, reference: &str) -> Result<(), EngineError> {
        let name = engine_name(reference)?;
        let Some(parsed) = Reference::parse(reference).filter(|parsed| parsed.registry != OWN_REGISTRY) else {
            return Ok(());
        };
        let is_podman = self.0.store.client.info().await?.is_podman;
        let _guard = self.lock_name(&name).await;
        self.pull(&parsed, is_podman).await.map(drop).map_err(|error| {
            EngineError::new(error.kind, format!("could not pull {name}, as its pull_policy requires: {error}"))
        })
    }

    async fn pin_now(&self, reference: &str, id: Option<&str>) -> Result<PinnedImage, EngineError> {
        let name = engine_name(reference)?;
        let parsed = Reference::parse(reference);
        let info = self.0.store.client.info().await?;
        let _guard = self.lock_name(&name).await;
        let pullable = parsed.as_ref().filter(|parsed| id.is_none() && parsed.registry != OWN_REGISTRY);
        let untagged = match (self.0.store.find(id.unwrap_or(&name)).await?, pullable) {
            (Some(image), _) => UntaggedImage::existing(image),
            (None, Some(parsed)) => self.pull(parsed, info.is_podman).await.map_err(|error| {
                let message = format!("the image {name} is not on this host and could not be pulled: {error}");
                EngineError::new(error.kind, message)
            })?,
            (None, None) => {
                let message = format!(
                    "the image {} is not on this host. To list its images, run `docker images`",
                    id.unwrap_or(&name)
                );
                return Err(EngineError::new(EngineErrorKind::Missing, message));
            }
        };
        self.pin_image(reference, untagged, &info).await
    }

    /// Pins an image that is in the engine. The caller must hold the lock of its name.
    async fn pin_image(
        &self,
        reference: &str,
        untagged: UntaggedImage,
        info: &EngineInfo,
    ) -> Result<PinnedImage, EngineError> {
        let image = &untagged.image;
        let content = self.content(&untagged.image).await;
        // An image that the engine cannot export is incomplete. Only a pull produces such an image, so it must have
        // come from a registry.
        let is_incomplete = content.as_ref().is_err_and(|error| !error.is_transient());
        let is_from_docker_hub = content.as_ref().is_ok_and(|content| content.is_from_docker_hub);
        let was_pulled = untagged.source_name.is_some() || is_incomplete || is_from_docker_hub;
        let upstream = Reference::parse(reference).and_then(|name| upstream(&name, image, was_pulled, info.is_podman));
        let substitute = if is_incomplete { self.confirmed(upstream.as_deref()).await } else { None };
        let (digest, size) = match (&content, substitute) {
            (Ok(content), _) => (content.digest.to_string(), content.size),
            (Err(error), Some(digest)) => {
                tracing::warn!(reference, %error, "pinned an image by its registry digest; every host must pull it");
                (digest.to_string(), 0)
            }
            (Err(error), None) => {
                self.0.tags.discard(&untagged).await;
                let message =
                    format!("could not pin the image {reference}: {error}. Check that `docker save` can export it");
                return Err(EngineError::new(error.kind, message));
            }
        };
        let platform = image.platform.clone().unwrap_or_else(|| info.platform.clone());
        let pinned = PinnedImage { reference: reference.to_owned(), digest, upstream, platform, size };
        self.0.tags.keep(&untagged, &local_name(&pinned), content.ok(), Some(SystemTime::now())).await?;
        Ok(pinned)
    }

    /// Asks the registry whether it currently has the image `upstream` (`NAME@DIGEST`), and returns the digest if so.
    async fn confirmed(&self, upstream: Option<&str>) -> Option<Digest> {
        let upstream = Reference::parse(upstream?)?;
        let requested = self.platforms(&upstream).await;
        requested
            .inspect_err(|error| tracing::warn!(%upstream, %error, "could not verify an image with its registry"))
            .ok()?;
        upstream.digest
    }

    pub(super) async fn content(&self, image: &LocalImage) -> Result<Content, EngineError> {
        if let Some(known) = self.0.tags.content(&image.id).await {
            return Ok(known);
        }
        let archive = self.0.spools.survey(&image.id).await?;
        let digest = archive.manifest.digest();
        let size = archive.manifest.size();
        Ok(Content { digest, size, is_from_docker_hub: archive.is_from_docker_hub })
    }
}

/// Validates a reference, and returns the name to pass to the engine.
pub(super) fn engine_name(reference: &str) -> Result<String, EngineError> {
    let name = Reference::parse(reference).map(|parsed| parsed.to_string());
    name.or_else(|| is_id(reference).then(|| reference.to_owned())).ok_or_else(|| {
        EngineError::refused(format!(
            "\"{}\" is not a valid image name. Use NAME:TAG, NAME@sha256:DIGEST or an image id, with NAME in lower \
             case",
            cleaned(reference, SHOWN_CHARS_MAX)
        ))
    })
}

/// Returns the `NAME@DIGEST` by which the image can be pulled, or `None` if it does not seem to be in a registry.
pub(super) fn upstream(name: &Reference, image: &LocalImage, was_pulled: bool, is_podman: bool) -> Option<String> {
    let in_repository = |known: &&Reference| known.repository() == name.repository();
    let digests: Vec<_> = image.digests.iter().filter(in_repository).filter_map(|known| known.digest).collect();
    let digest = name.digest.filter(|named| digests.contains(named)).or(digests.first().copied())?;
    // A digest does not prove that the image is in a registry, because Podman and the containerd store also assign one
    // to a locally built image. In the containerd store, that digest equals the image's ID. Asking Docker Hub for such
    // an image would achieve nothing except leak its name.
    let may_be_built_here = !was_pulled && name.digest.is_none() && (is_podman || image.id == digest.to_string());
    let is_local_only =
        name.registry == OWN_REGISTRY || may_be_built_here && [DOCKER_HUB, "localhost"].contains(&&*name.registry);
    (!is_local_only).then(|| format!("{}@{digest}", name.repository()))
}

/// Returns the `NAME@DIGEST` under which Podman may have pulled an image from Docker Hub. Podman does not record that,
/// and also files Compose's builds under `docker.io`. A name without an account, such as `shop-web`, is therefore kept
/// from Docker Hub unless the image has several digests. A build has one, whereas a pull of an official image records
/// both its index and its manifest.
fn possible_hub_origin(name: &Reference, image: &LocalImage) -> Option<String> {
    let repository = name.repository();
    let in_repository = image.digests.iter().filter(|known| known.repository() == repository);
    let digests: BTreeSet<Digest> = in_repository.filter_map(|known| known.digest).collect();
    let digest = digests.first()?;
    let has_account = !repository.starts_with(&format!("{DOCKER_HUB}/library/"));
    if name.registry != DOCKER_HUB || !has_account && digests.len() == 1 {
        return None;
    }
    Some(format!("{repository}@{digest}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn podman_asks_docker_hub_unless_the_image_looks_like_a_local_build() {
        for (name, known, digest_count, expected) in [
            ("nginx:1", "docker.io/library/nginx", 2, true),
            ("acme/shop", "docker.io/acme/shop", 1, true),
            ("docker.io/acme/shop:2", "docker.io/acme/shop", 2, true),
            ("shop-web", "docker.io/library/shop-web", 1, false),
            ("acme/shop", "localhost/acme/shop", 2, false),
            ("localhost/acme/shop", "localhost/acme/shop", 2, false),
        ] {
            let digest = |number: u8| Reference::parse(&format!("{known}@{}", Digest::from_content(&[number])));
            let image = LocalImage { digests: (0..digest_count).filter_map(digest).collect(), ..LocalImage::default() };
            let found = possible_hub_origin(&Reference::parse(name).unwrap(), &image);
            assert_eq!(found.is_some_and(|origin| origin.starts_with(known)), expected, "{name} as {known}");
        }
    }

    #[test]
    fn an_image_has_an_upstream_only_if_its_registry_may_have_it() {
        let digest = Digest::from_content(b"manifest");
        let classic = Digest::from_content(b"configuration");
        let containerd = digest;
        for (name, known, id, was_pulled, is_podman, expected) in [
            ("nginx:1", "nginx", classic, false, false, Some("docker.io/library/nginx")),
            ("nginx:1", "nginx", containerd, true, false, Some("docker.io/library/nginx")),
            ("web:1", "web", containerd, false, false, None),
            ("web:1", "docker.io/library/web", classic, false, true, None),
            ("web:1", "localhost/web", classic, false, true, None),
            ("web:1", "registry.invalid/base", classic, false, false, None),
            ("registry.invalid/web:1", "registry.invalid/web", containerd, false, false, Some("registry.invalid/web")),
            ("postroad.invalid/web:1", "postroad.invalid/web", containerd, false, false, None),
        ] {
            let digests = vec![Reference::parse(&format!("{known}@{digest}")).unwrap()];
            let image = LocalImage { id: id.to_string(), digests, ..LocalImage::default() };
            let found = upstream(&Reference::parse(name).unwrap(), &image, was_pulled, is_podman);
            assert_eq!(found, expected.map(|repository| format!("{repository}@{digest}")), "{name} as {known}");
        }
    }
}
