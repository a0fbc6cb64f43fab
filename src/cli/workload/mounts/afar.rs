//! Checks the new mounts of a project that is deployed from a machine outside the cluster. That machine's paths and
//! volumes do not exist on the hosts.

use std::{env, path::Path};

use postroad_api::{
    Failure,
    types::{Task, storage::StorageTask},
};
use postroad_client::{
    Client,
    plan::{jobs, mounts::NewSource},
};
use postroad_cluster::{
    id::Name,
    printable::printable,
    refusal::code,
    workload::container::{
        ContainerSpec,
        mount::{MountKind, MountOrigin},
    },
};
use postroad_services::workload::docker::images::local;

/// Returns whether a path is missing or an empty directory. An unreadable directory does not count as empty.
pub(super) fn is_empty(path: &Path) -> bool {
    !path.exists() || path.read_dir().is_ok_and(|mut entries| entries.next().is_none())
}

fn refused(message: &str, hint: &str) -> Failure {
    Failure::refused(code::AVAILABILITY_HAS_MOUNTS.as_str(), printable(message)).hint(printable(hint))
}

/// Rejects sources that refer to this machine, and warns about local data that is not copied. Creates nothing.
pub(super) fn check(
    client: &Client,
    workload: &Name,
    node: Option<&str>,
    spec: &ContainerSpec,
    sources: &[NewSource],
) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for NewSource { wanted, local } in sources.iter().filter(|new| !new.local.is_empty()) {
        let mount = &wanted.mount;
        let path = Path::new(local);
        let place = wanted.mount.place();
        if mount.is_relative() && mount.kind == MountKind::Host {
            let message =
                format!("{} resolves to {local} on this machine, which is not a path on the hosts", mount.name);
            return Err(refused(&message, "In the Compose file, use the absolute path on the hosts"));
        }
        let Some(node) = node else { continue };
        if mount.kind != MountKind::Data {
            continue;
        }
        if mount.origin != MountOrigin::Bind {
            if local::has_volume(local) {
                warnings.push(format!(
                    "{place} uses {} on {node}, and the volume {local} on this machine is not copied. To transfer its \
                     data, restore a dump with: postroad workload exec {workload} -i",
                    mount.storage()
                ));
            }
        } else if mount.is_relative() {
            if mount.is_read_only && !path.exists() {
                warnings.push(format!(
                    "{place} will be empty unless {node} already has the files, because {local} does not exist on this \
                     machine"
                ));
            }
            if let Some(container) = local::user_of(local)
                && !mount.is_read_only
                && !is_empty(path)
            {
                let message = format!(
                    "a copy of {local} could be inconsistent, because container {container} on this machine is using it"
                );
                return Err(refused(&message, "Stop the container first, for example with: docker compose stop"));
            }
        } else {
            // Compose expands `~` and `${PWD}` to these paths.
            let own = [env::home_dir(), env::current_dir().ok()];
            let is_own = own.iter().flatten().any(|own| own.parent().is_some() && path.starts_with(own));
            if !is_own && is_empty(path) {
                continue;
            }
            let workload = workload.clone();
            let images = spec.images.values().cloned().collect();
            let task = StorageTask::Path { path: local.clone(), is_made: false, workload, images };
            let hint = format!(
                "To have it copied, use a path relative to the Compose file, such as ./data. To use that path on \
                 {node}, create it there"
            );
            match jobs::run::<bool>(client, node, Task::Storage(task)) {
                Ok(true) => {}
                Ok(false) => {
                    let message = format!(
                        "{place} mounts {local}, which is a path on this machine that does not exist on {node}"
                    );
                    return Err(refused(&message, &hint));
                }
                // The node needs an image to look outside its sandbox, and a preview does not build images.
                Err(_) if spec.images.is_empty() => {
                    warnings.push(format!(
                        "{place} mounts {local}, which is a path on this machine that may not exist on {node}. {hint}"
                    ));
                    continue;
                }
                Err(failure) => return Err(failure),
            }
            warnings.push(format!("{place} uses {local} on {node}, not the files at that path on this machine"));
        }
    }
    Ok(warnings)
}
