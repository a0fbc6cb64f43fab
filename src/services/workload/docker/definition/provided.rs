//! Finds `host` mounts and external networks that have disappeared from a standby. A standby runs no container that
//! uses them, so a prune can remove them long after the standby's dry run passed.

use std::path::Path;

use postroad_actors::ports::engine::{ContainerPlan, EngineError};
use postroad_cluster::workload::container::mount::{MountKind, MountOrigin};

use super::{
    contents::{Contents, Networks},
    create::has_network,
};
use crate::workload::docker::{
    client::Client,
    mounts::{request::has_volume, unmounted},
};

/// Lists the mount sources and networks that appear to be missing. The caller must confirm this with a dry run, because
/// the engine may see different paths than the node.
pub(crate) async fn find_missing(client: &Client, plan: &ContainerPlan) -> Result<Vec<String>, EngineError> {
    let mut missing = Vec::new();
    if !plan.data.is_standby {
        return Ok(missing);
    }
    let Some(containers) = &plan.program.containers else { return Ok(missing) };
    for mount in &containers.mounts {
        if mount.kind != MountKind::Host {
            continue;
        }
        let is_missing = match mount.origin {
            MountOrigin::Bind => is_path_missing(mount.source.clone()).await,
            MountOrigin::Volume | MountOrigin::Anonymous => !has_volume(client, &mount.source).await?,
        };
        if is_missing {
            missing.push(mount.source.clone());
        }
    }
    for (name, bridge) in shared_networks(plan) {
        // A host creates the network itself if the definition has its settings.
        if bridge.is_none() && !has_network(client, &name).await? {
            missing.push(name);
        }
    }
    Ok(missing)
}

fn shared_networks(plan: &ContainerPlan) -> Networks {
    match plan.definition.as_ref().map(Contents::decode) {
        Some(Ok(Contents::Container(cloned))) => cloned.networks,
        Some(Ok(Contents::Project(project))) => project.networks,
        Some(Err(_)) | None => Networks::new(),
    }
}

/// Returns whether a path is missing. A path that cannot be checked in time counts as present.
async fn is_path_missing(path: String) -> bool {
    let check = unmounted::check_in_time(move || {
        let path = Path::new(&path);
        unmounted::unmounted_point(path, MountKind::Host).is_some() || matches!(path.try_exists(), Ok(false))
    });
    check.await.unwrap_or(false)
}
