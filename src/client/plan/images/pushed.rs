//! Handles the images that the command uploads, which no registry can provide.

use std::collections::{BTreeMap, BTreeSet};

use postroad_api::{
    Failure,
    types::{EngineHost, Task, storage::StorageTask},
};
use postroad_cluster::{
    printable::{printable, some},
    workload::container::PinnedImage,
};
use postroad_core::collect;

use crate::{
    Client,
    plan::{
        draft::Draft,
        jobs::{self, Hosts},
    },
};

/// Sends an image to a host, and returns whether that host can forward it to other hosts.
pub(super) type Push<'a> = &'a mut dyn FnMut(&EngineHost, &PinnedImage) -> Result<bool, Failure>;

impl Draft {
    /// Falls back to the workload's current image if it was pushed. No host or registry has a pushed image under its
    /// name, so the workload keeps it until another is pushed.
    pub(super) fn keep_pushed(
        &mut self,
        client: &Client,
        host: &EngineHost,
        present: Option<&PinnedImage>,
        failure: Failure,
    ) -> Result<PinnedImage, Failure> {
        let Some(image) = present.filter(|present| present.upstream.is_none() && failure.code == "IMAGE_NOT_PINNED")
        else {
            return Err(failure);
        };
        let task = StorageTask::ImageVolumes { images: collect::map([(String::new(), image.clone())]) };
        let held: Result<BTreeMap<String, Vec<String>>, _> = jobs::run(client, &host.node, Task::Storage(task));
        if !held.is_ok_and(|held| !held.is_empty()) {
            return Err(failure);
        }
        self.warnings.push(format!(
            "the workload keeps its current image of {}. To upload a new one from this machine, add --build or --push \
             ({})",
            image.reference, failure.message
        ));
        Ok(image.clone())
    }
}

/// Fails if pinning `reference` would replace a pushed image with Docker Hub's image of that name. A local name such as
/// `shop/web` may belong to a stranger there. `policies` are the services' pull policies, which take precedence.
pub(super) fn check_not_replaced(
    client: &Client,
    host: &EngineHost,
    reference: &str,
    current: Option<&PinnedImage>,
    policies: &BTreeSet<bool>,
) -> Result<(), Failure> {
    let was_pushed = current.is_some_and(|current| current.upstream.is_none());
    let names_registry =
        reference.split_once('/').is_some_and(|(first, _)| first == "localhost" || first.contains(['.', ':']));
    if !was_pushed || names_registry || reference.contains('@') || !policies.is_empty() {
        return Ok(());
    }
    if jobs::run::<Option<String>>(client, &host.node, Task::FindImage { reference: reference.to_owned() })?.is_some() {
        return Ok(());
    }
    let message = format!("{reference} did not come from Docker Hub, so it is not looked up there");
    let hint = format!("Add --build or --push. To use Docker Hub's image instead, name it docker.io/{reference}");
    Err(Failure::failed("IMAGE_NOT_PINNED", printable(&message)).hint(printable(&hint)))
}

/// Drops the hosts that cannot run a pushed image. Only a registry can provide an image for other platforms.
pub(super) fn exclude_unsuitable(hosts: &mut Hosts, pushed: &[PinnedImage]) -> Result<(), Failure> {
    for image in pushed {
        let (fit, unfit): (Vec<_>, Vec<_>) = hosts.usable.drain(..).partition(|host| image.fits(&host.engine.platform));
        hosts.usable = fit;
        let Some(other) = unfit.first().map(|host| &host.engine.platform) else { continue };
        let reference = &image.reference;
        let nodes = some(unfit.iter().map(|host| &host.node));
        let message = format!("{reference} is an image for {}, and cannot run on {nodes} ({other})", image.platform);
        if hosts.usable.is_empty() {
            return Err(Failure::refused("IMAGE_PLATFORM", printable(&message)).hint(printable(&format!(
                "To build it for the hosts, set DOCKER_DEFAULT_PLATFORM={other} and run this command with --build. \
                 This requires QEMU, which Docker Desktop includes"
            ))));
        }
        hosts.warnings.push(printable(&message).into_owned());
    }
    Ok(())
}

/// Pushes an image to the host that pins the images. Pushes it to all hosts only if that host cannot forward it.
pub(super) fn push(
    image: &PinnedImage,
    first: &EngineHost,
    all: &[EngineHost],
    send: Push<'_>,
) -> Result<Option<String>, Failure> {
    if send(first, image)? {
        return Ok(None);
    }
    for host in all.iter().filter(|host| host.id != first.id) {
        send(host, image)?;
    }
    let reference = &image.reference;
    Ok(Some(format!("{} cannot forward {reference} to other hosts, so push it again after you add a host", first.node)))
}
