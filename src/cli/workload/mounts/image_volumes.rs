//! Asks a host which volumes a workload's images declare.

use std::collections::BTreeMap;

use postroad_api::{
    Failure,
    types::storage::{Mounted, StorageTask},
};
use postroad_client::{Client, plan::jobs};
use postroad_cluster::workload::container::{
    ContainerSpec, PinnedImage,
    mount::{Mount, MountOrigin},
};

use super::run_storage_task;

/// The paths that the image of each service declares as volumes.
pub(super) type ImageVolumes = BTreeMap<String, Vec<String>>;

/// Returns the volumes that the images of `spec` declare, or the error from a cluster that is too old to report them.
/// `earlier` is the current container spec.
pub(super) fn find(
    client: &Client,
    spec: &ContainerSpec,
    earlier: &ContainerSpec,
    keeps_definition: bool,
    mounted: &mut Mounted,
) -> Result<(ImageVolumes, Option<Failure>), Failure> {
    let host = jobs::engines(client)?.hosts.into_iter().find(|host| Some(host.id) == spec.pinned_on);
    let host = host.ok_or_else(|| {
        Failure::failed("ENGINE_FAILED", "the host that pinned the images is no longer available")
            .hint("Run the command again")
    })?;
    let volumes_in = |images: &BTreeMap<String, PinnedImage>| -> Result<ImageVolumes, Failure> {
        run_storage_task(client, &host.node, StorageTask::ImageVolumes { images: images.clone() })
    };
    let mut found = match volumes_in(&spec.images) {
        Ok(found) => found,
        // Containers without mounts still work on such a cluster.
        Err(failure) if jobs::is_too_old(&failure) => return Ok((BTreeMap::new(), Some(failure))),
        Err(failure) => return Err(failure),
    };
    // If the previous image declared a volume that got no mount, the kept definition covers its path with a tmpfs.
    if keeps_definition && earlier.definition.is_some() && found.values().any(|volumes| !volumes.is_empty()) {
        for (service, paths) in volumes_in(&earlier.images)? {
            mounted.covered.extend(paths.into_iter().map(|path| (service.clone(), path)));
        }
    }
    // The host may not have an image that the workload keeps. Its volumes are then the ones that it has now.
    for (service, image) in &spec.images {
        if earlier.images.get(service) == Some(image) && !found.contains_key(service) {
            let is_own = |mount: &&Mount| {
                mount.origin == MountOrigin::Anonymous && mount.service == *service && mount.name == *service
            };
            let targets = earlier.mounts.iter().filter(is_own).map(|mount| mount.target.clone());
            found.insert(service.clone(), targets.collect());
        }
    }
    Ok((found, None))
}
