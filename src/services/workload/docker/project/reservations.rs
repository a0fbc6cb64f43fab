//! Reserves the container names under which `docker compose up` would start a second instance on a workload's data.
//!
//! Compose names a project after its directory, which may differ from the workload's name. It then does not see the
//! workload's containers, and would start its own before the node can block them. A *placeholder* is a container that
//! has such a name and never runs. Compose creates all containers before it starts any, so it fails without starting
//! anything.

use std::{collections::BTreeSet, path::Path};

use postroad_actors::ports::{
    engine::{ContainerPlan, EngineError, EngineErrorKind},
    foreign::ReservationChanges,
};
use postroad_cluster::{
    id::Name,
    workload::container::{
        is_engine_name,
        mount::{Mount, MountKind, MountOrigin},
    },
};
use serde_json::{Value, json};

use super::{
    foreign::{label, list_all},
    naming::{container_names, desired_project, listed_name},
};
use crate::workload::docker::{
    client::{Client, escaped},
    definition::contents::{Contents, Project},
    inspect::{items, text},
    names::{HOLDER, Names, OWNER, RESERVED_FOR},
};

/// Returns the workload for which a listed container reserves its name, if it is one of this node's placeholders.
pub(super) fn reserved_for<'a>(listed: &'a Value, names: &Names) -> Option<&'a str> {
    if label(listed, OWNER) != names.owner() {
        return None;
    }
    listed["Labels"][RESERVED_FOR].as_str()
}

/// Returns the names to reserve for a plan. `node_mounts` is where the node keeps relative bind mounts.
pub(crate) fn wanted(plan: &ContainerPlan, node_mounts: &Path, is_podman: bool) -> BTreeSet<String> {
    let Some(definition) = &plan.definition else { return BTreeSet::new() };
    if plan.program.data_roots().is_empty() {
        return BTreeSet::new();
    }
    match Contents::decode(definition) {
        Ok(Contents::Project(project)) => names_for(plan, &project, node_mounts, is_podman),
        // A corrupt definition is reported when the replica starts.
        Ok(Contents::Container(_)) | Err(_) => BTreeSet::new(),
    }
}

/// A project that would get its own data is left alone, because it may be a separate deployment of the same files.
fn names_for(plan: &ContainerPlan, project: &Project, node_mounts: &Path, is_podman: bool) -> BTreeSet<String> {
    let own_project = desired_project(plan);
    let fixed_names = container_names(project);
    let is_shared_with = |mount: &Mount, other_project: &str| {
        let belongs_to = |project: &str| mount.source == format!("{project}_{}", mount.name);
        match mount.origin {
            MountOrigin::Anonymous => false,
            MountOrigin::Bind => !Path::new(&mount.source).starts_with(node_mounts),
            MountOrigin::Volume => {
                belongs_to(other_project) || !(belongs_to(&own_project) || belongs_to(plan.workload.as_str()))
            }
        }
    };
    let mut wanted = BTreeSet::new();
    for mount in plan.program.containers.iter().flat_map(|containers| &containers.mounts) {
        let fixed_name = fixed_names.get(&mount.service);
        for other_project in [&project.origin.project, &own_project] {
            // Except on Podman, the workload's containers have these names themselves.
            let is_own_name = !is_podman && (fixed_name.is_some() || *other_project == own_project);
            let writes_data = mount.kind == MountKind::Data && !mount.is_read_only;
            if writes_data && !is_own_name && is_shared_with(mount, other_project) {
                wanted.insert(fixed_name.cloned().unwrap_or_else(|| format!("{other_project}-{}-1", mount.service)));
            }
        }
    }
    // A definition from an early release does not have the project's name.
    wanted.retain(|name| is_engine_name(name));
    wanted
}

/// Compares the wanted names with `all` containers.
pub(crate) fn changes(all: &[Value], names: &Names, workload: &Name, wanted: &BTreeSet<String>) -> ReservationChanges {
    let is_free = |name: &&String| all.iter().all(|listed| listed_name(listed) != *name);
    let is_outdated = |listed: &&Value| {
        reserved_for(listed, names) == Some(workload.as_str()) && !wanted.contains(listed_name(listed))
    };
    ReservationChanges {
        missing: wanted.iter().filter(is_free).cloned().collect(),
        outdated: all.iter().filter(is_outdated).map(|listed| text(&listed["Id"]).to_owned()).collect(),
    }
}

/// Creates a placeholder from an empty `image`, unless the name has just been taken.
pub(crate) async fn reserve(
    client: &Client,
    names: &Names,
    workload: &Name,
    name: &str,
    image: &str,
) -> Result<(), EngineError> {
    let body = json!({
        "Image": image,
        // `docker ps` shows the command, which explains the container.
        "Cmd": [format!("reserved-by-postroad-workload.{workload}")],
        // With the holder label, release 0.5.0 removes the container after a downgrade.
        "Labels": { OWNER: names.owner(), HOLDER: "name", RESERVED_FOR: workload.as_str() },
        "HostConfig": { "NetworkMode": "none" },
    });
    match client.post(&format!("/containers/create?name={}", escaped(name)), &body).await {
        Err(error) if error.message.contains("already in use") => Ok(()),
        created => created.map(drop),
    }
}

pub(crate) async fn release(client: &Client, placeholder: &str) -> Result<(), EngineError> {
    match client.delete(&format!("/containers/{}", escaped(placeholder))).await {
        Err(error) if error.kind == EngineErrorKind::Missing => Ok(()),
        deleted => deleted,
    }
}

/// Releases the names of all workloads that are not in `kept`.
pub(crate) async fn release_others(client: &Client, names: &Names, kept: &BTreeSet<Name>) -> Result<(), EngineError> {
    for listed in items(&list_all(client).await?) {
        if reserved_for(listed, names).is_some_and(|workload| kept.iter().all(|name| name.as_str() != workload)) {
            release(client, text(&listed["Id"])).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::container::ContainerKind;

    use super::*;
    use crate::workload::docker::definition::tests::Replica;

    #[test]
    fn a_name_is_reserved_only_if_compose_would_reach_the_same_data() {
        for (directory, source, is_podman, expected) in [
            ("deploy", "/srv/db", false, "deploy-db-1"),
            ("deploy", "fixed", false, "deploy-db-1"),
            ("deploy", "deploy_data", false, "deploy-db-1"),
            ("deploy", "shop_data", false, ""),
            ("deploy", "/node/mounts/shop/project/data", false, ""),
            ("shop", "/srv/db", false, ""),
            ("", "/srv/db", false, ""),
            ("deploy", "/srv/db", true, "deploy-db-1 shop-db-1"),
            ("deploy", "shop_data", true, "shop-db-1"),
        ] {
            let origin = if source.starts_with('/') { MountOrigin::Bind } else { MountOrigin::Volume };
            let [service, name, source] = ["db", "data", source].map(str::to_owned);
            let mut plan = Replica::new(ContainerKind::Compose, &[]).plan;
            plan.program.containers.as_mut().unwrap().mounts =
                vec![Mount { service, origin, name, source: source.clone(), ..Mount::default() }];
            let mut project = Project::default();
            project.origin.project = directory.to_owned();
            let names: Vec<String> =
                names_for(&plan, &project, Path::new("/node/mounts"), is_podman).into_iter().collect();
            assert_eq!(names.join(" "), expected, "{source} in {directory}");
        }
    }
}
