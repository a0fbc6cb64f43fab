//! Decides which `SELinux` labels (`z` and `Z`) on a definition's bind mounts the workload records.

use postroad_api::{
    Failure, endpoint,
    types::{
        Task,
        storage::{Mounted, StorageTask},
    },
};
use postroad_client::{
    Client,
    plan::{
        draft::Draft,
        jobs::{self, Hosts},
    },
};
use postroad_cluster::workload::container::mount::Mount;
use postroad_core::level::Level;

/// Removes labels that the cluster cannot store, and labels that would needlessly recreate a service. `before` has the
/// current mounts. Earlier releases recorded no labels, regardless of the Compose files.
pub(super) fn prune(
    client: &Client,
    draft: &mut Draft,
    mounted: &mut Mounted,
    before: &[Mount],
) -> Result<(), Failure> {
    let find_earlier =
        |mount: &Mount| before.iter().find(|other| other.service == mount.service && other.target == mount.target);
    let mut added: Vec<&mut Mount> = Vec::new();
    for requested in &mut mounted.mounts {
        let had_label = find_earlier(&requested.mount).is_some_and(|earlier| !earlier.selinux.is_empty());
        if !requested.mount.selinux.is_empty() && !had_label {
            added.push(&mut requested.mount);
        }
    }
    if added.is_empty() {
        return Ok(());
    }
    let has_selinux = has_selinux(client, &draft.spec.on);
    if !has_selinux {
        for mount in &mut added {
            if find_earlier(mount).is_some() {
                mount.selinux.clear();
            }
        }
    }
    // Only query the format level if a label changes, because a deploy key is not allowed to query it.
    if added.iter().all(|mount| mount.selinux.is_empty()) {
        return Ok(());
    }
    let (nodes, _) = client.call(endpoint::NODE_LIST.request())?;
    if nodes.level < Level(4) {
        for mount in added {
            mount.selinux.clear();
        }
        if has_selinux {
            let warning = "the z and Z mount options are ignored, because replicas cannot relabel files for SELinux \
                below format level 4. Label the files once: chcon -R -t container_file_t PATH";
            draft.warnings.push(warning.to_owned());
        }
    }
    Ok(())
}

/// Returns whether any of these nodes reports `SELinux`. An empty `on` means all nodes.
fn has_selinux(client: &Client, on: &[String]) -> bool {
    let Ok(mut hosts) = jobs::engines(client).and_then(|page| Hosts::choose(&page, None, on)) else { return false };
    let responses = hosts.ask::<bool>(client, &Task::Storage(StorageTask::HasSelinux));
    responses.is_ok_and(|responses| responses.iter().any(|(_, has_selinux)| *has_selinux))
}
