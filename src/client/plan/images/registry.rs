//! Decides whether a host's image or the registry's current image is pinned, following the service's `pull_policy`.

use std::collections::BTreeSet;

use postroad_api::{
    Failure,
    types::{EngineHost, Task, UsedImage, storage::StorageTask},
};
use postroad_cluster::{printable::printable, workload::container::PinnedImage};

use super::pinning::{pin_on, with_requested_name};
use crate::{
    Client,
    plan::{draft::Draft, jobs},
};

impl Draft {
    pub(super) fn pin_by_policy(
        &mut self,
        client: &Client,
        host: &EngineHost,
        image: &UsedImage,
        policies: &BTreeSet<bool>,
        running: Option<&PinnedImage>,
    ) -> Result<PinnedImage, Failure> {
        for is_pulled in policies {
            self.warnings.extend(follow_pull_policy(client, host, &image.reference, *is_pulled)?);
        }
        let pinned = pin_on(client, host, image)?;
        if policies.is_empty() { self.follow_registry(client, host, pinned, running) } else { Ok(pinned) }
    }

    /// Looks an image up in its registry if the host only had an earlier pull of its tag. `running` is the service's
    /// current image.
    fn follow_registry(
        &mut self,
        client: &Client,
        host: &EngineHost,
        local: PinnedImage,
        running: Option<&PinnedImage>,
    ) -> Result<PinnedImage, Failure> {
        let node = &host.node;
        let reference = &local.reference;
        // Podman reports no upstream for an image from Docker Hub, because it cannot tell it from a local build.
        let may_be_pulled = local.upstream.is_some() || host.engine.version.starts_with("Podman");
        if !may_be_pulled || reference.contains('@') {
            return Ok(local);
        }
        // A host removes the tag of an image that it has just pulled for a pin.
        if jobs::run::<Option<String>>(client, node, Task::FindImage { reference: reference.clone() })?.is_none() {
            return Ok(local);
        }
        let task = Task::Storage(StorageTask::PinFromRegistry { reference: reference.clone() });
        let cause = match jobs::run::<Option<PinnedImage>>(client, node, task) {
            Ok(Some(current)) => return Ok(with_requested_name(current, reference)),
            Ok(None) => "its registry does not have that image, or requires a login",
            Err(failure) if jobs::is_too_old(&failure) => "a node is too old to check its registry",
            Err(failure) if failure.code == "IMAGE_NOT_PINNED" => {
                let hint = unchecked_hint(node, &local, running);
                return Err(Failure::failed("IMAGE_NOT_CHECKED", failure.message).hint(printable(&hint)));
            }
            Err(failure) => return Err(failure),
        };
        self.warnings.push(format!(
            "{reference} is the image that {node} has under that name, because {cause}. To deploy the registry's \
             image, first run this on {node}: docker pull {reference}"
        ));
        Ok(local)
    }
}

/// A deploy never moves the host's tag, so the `local` image may be older than the running one.
fn unchecked_hint(node: &str, local: &PinnedImage, running: Option<&PinnedImage>) -> String {
    let alternative = if running.is_some_and(|running| running.digest != local.digest) {
        format!(
            "{node} has another version under that name than the workload runs. Until then, workload set without \
             --compose and --image changes other settings and keeps the images"
        )
    } else {
        format!(
            "To deploy the image that {node} already has, name it {}, or set pull_policy: never in the Compose file",
            name_with_digest(local)
        )
    };
    format!("Try again when {node} can use the registry. {alternative}")
}

/// Services and deploy keys recognize an image by its repository as the user wrote it.
fn name_with_digest(image: &PinnedImage) -> String {
    let repository = match image.reference.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => &image.reference,
    };
    match image.upstream.as_ref().and_then(|upstream| upstream.split_once('@')) {
        Some((_, digest)) => format!("{repository}@{digest}"),
        None => format!("{repository}@DIGEST (see podman images --digests)"),
    }
}

/// Pulls an image, or checks that it is present so that no pull happens. Returns a warning if the host's release is too
/// old to pull.
fn follow_pull_policy(
    client: &Client,
    host: &EngineHost,
    reference: &str,
    is_pulled: bool,
) -> Result<Option<String>, Failure> {
    let node = &host.node;
    let name = reference.to_owned();
    if is_pulled {
        return match jobs::run(client, node, Task::Storage(StorageTask::Pull { reference: name })) {
            Err(failure) if jobs::is_too_old(&failure) => {
                Ok(Some(format!("{reference} was not pulled again, despite its pull_policy: {}", failure.message)))
            }
            pulled => pulled.map(|()| None),
        };
    }
    jobs::run::<Option<String>>(client, node, Task::FindImage { reference: name })?.map(|_| None).ok_or_else(|| {
        let message = format!("image {reference} is not on {node}, and the project does not allow pulling it");
        Failure::failed("IMAGE_NOT_PINNED", printable(&message)).hint("Build or load it on one of the workload's hosts")
    })
}
