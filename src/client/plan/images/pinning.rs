//! Asks a host to pin an image, without trusting it to report the image's name or registry digest.

use postroad_api::{
    Failure,
    types::{EngineHost, Task, UsedImage},
};
use postroad_cluster::{printable::printable, workload::container::PinnedImage};

use crate::{Client, plan::jobs};

pub(super) fn pin_on(client: &Client, host: &EngineHost, image: &UsedImage) -> Result<PinnedImage, Failure> {
    let task = Task::Pin { reference: image.reference.clone(), id: image.id.clone() };
    Ok(with_requested_name(jobs::run(client, &host.node, task)?, &image.reference))
}

/// Overwrites the image name in a host's response with the requested name, and does the same for a digest that the
/// operator specified. Otherwise, a compromised host could return another name to make the other hosts run another
/// workload's image and send it that image.
pub(super) fn with_requested_name(pinned: PinnedImage, reference: &str) -> PinnedImage {
    let upstream =
        match (reference.split_once('@'), pinned.upstream.as_ref().and_then(|upstream| upstream.split_once('@'))) {
            (Some((_, given)), Some((repository, _))) => Some(format!("{repository}@{given}")),
            _ => pinned.upstream,
        };
    PinnedImage { reference: reference.to_owned(), upstream, ..pinned }
}

/// Verifies an image that was specified by registry digest, by asking a second host to pin it too. The engine does not
/// keep the manifest for that digest, so the first host's content cannot be checked against the digest itself.
pub(super) fn verify_digest(
    image: &PinnedImage,
    first: &EngineHost,
    hosts: &[EngineHost],
    pin: &mut dyn FnMut(&EngineHost) -> Result<PinnedImage, Failure>,
) -> Result<(), Failure> {
    // Hosts on other platforms only get the image from its registry.
    let runs_it = |host: &&EngineHost| image.platform.split('/').take(2).eq(host.engine.platform.split('/').take(2));
    let second = hosts.iter().filter(runs_it).filter(|host| host.id != first.id).min_by_key(|host| !host.is_control);
    let Some(second) = second else { return Ok(()) };
    if !image.reference.contains('@') || first.is_control {
        return Ok(());
    }
    let found = match pin(second) {
        Ok(other) if other.digest == image.digest => return Ok(()),
        Ok(_) => format!("{} found different content, or uses a different type of image store", second.node),
        Err(failure) => format!("the check on a second host failed: {}", failure.message),
    };
    let message = format!("could not verify what {} reported for {}: {found}", first.node, image.reference);
    Err(Failure::refused("IMAGE_AMBIGUOUS", printable(&message)).hint("Specify the node to trust with --host NODE"))
}
