//! Finds *foreign* containers, which someone other than a node created for a project's services, and blocks them from
//! starting.
//!
//! A container is *blocked* by connecting it to a network that does not exist. Docker accepts that only for a stopped
//! container, under the same lock that a start takes, and then fails every start with the network's name in the error.
//! The block is part of the container's configuration, so it survives a reboot and disappears with the container.

use std::{collections::BTreeSet, time::Duration};

use postroad_actors::ports::{
    engine::{ContainerPlan, EngineError},
    foreign::{ForeignContainer, ForeignQuery, ForeignRole, ForeignState},
};
use postroad_cluster::{
    id::Name,
    workload::{
        container::mount::{Mount, MountKind},
        record::ProgramSpec,
    },
};
use serde_json::{Value, json};

use super::{
    naming::{desired_project, listed_name},
    writers::DataWriter,
};
use crate::workload::docker::{
    client::{Client, Request, escaped},
    definition::{
        contents::{Contents, members},
        create::find,
    },
    inspect::{SHORT_ID, is_in_project, items, text},
    names::{BLOCK, COMPOSE_NUMBER, COMPOSE_PROJECT, COMPOSE_SERVICE, Names, OWNER, WORKLOAD, is_blocked},
};

/// The image repository in which the node saves the files of a container that it has to remove, because the container
/// cannot be blocked.
const SAVED: &str = "postroad-saved";

/// How long the engine may take to save the files that a container wrote outside its volumes.
const SAVE_TIMEOUT: Duration = Duration::from_mins(2);

/// Lists all containers, newest first.
pub(crate) async fn list_all(client: &Client) -> Result<Value, EngineError> {
    client.get("/containers/json?all=1").await
}

/// Returns whether a foreign container is attached to the network with this ID. The engine allows removing a network
/// that only stopped containers use, but Compose could then no longer start those containers.
pub(crate) async fn uses_network(client: &Client, id: &str) -> Result<bool, EngineError> {
    let is_attached =
        |listed: &Value| members(&listed["NetworkSettings"]["Networks"]).any(|(_, joined)| joined["NetworkID"] == id);
    Ok(items(&list_all(client).await?).iter().any(|listed| is_foreign(listed) && is_attached(listed)))
}

pub(super) fn label<'a>(listed: &'a Value, key: &str) -> &'a str {
    text(&listed["Labels"][key])
}

/// Returns whether a listed container is a Compose service container that was not created by a Postroad node.
pub(crate) fn is_foreign(listed: &Value) -> bool {
    listed["Labels"][OWNER].is_null() && is_in_project(&listed["Labels"], label(listed, COMPOSE_PROJECT))
}

pub(crate) fn is_stopped(listed: &Value) -> bool {
    ["created", "configured", "exited", "stopped"].contains(&text(&listed["State"]))
}

pub(super) fn is_gone(listed: &Value) -> bool {
    ["removing", "dead"].contains(&text(&listed["State"]))
}

fn networks(container: &Value) -> impl Iterator<Item = &String> {
    members(&container["NetworkSettings"]["Networks"]).map(|(name, _)| name)
}

/// Returns whether a listed container has write access to a mount of the same service in `program`. Only mounts of
/// these `kinds` count.
pub(crate) fn shares_mount(listed: &Value, program: &ProgramSpec, kinds: &[MountKind]) -> bool {
    let is_mounted = |mount: &Mount| {
        let is_same =
            |other: &Value| other["Name"] == mount.source.as_str() || other["Source"] == mount.source.as_str();
        items(&listed["Mounts"]).iter().any(|other| other["RW"] != false && is_same(other))
    };
    let mut mounts = program.containers.iter().flat_map(|containers| &containers.mounts);
    mounts.any(|mount| {
        mount.service == label(listed, COMPOSE_SERVICE) && kinds.contains(&mount.kind) && is_mounted(mount)
    })
}

/// The project name that Compose derives from the workload's files.
fn name_in_files(plan: &ContainerPlan) -> Option<String> {
    match Contents::decode(plan.definition.as_ref()?).ok()? {
        Contents::Project(project) => Some(project.origin.project),
        Contents::Container(_) => None,
    }
}

/// Selects the foreign containers of a plan's services, and tells for each whether it was adopted.
///
/// An unrelated Compose project may happen to have the workload's name, in which case the replica uses another name. A
/// project with that name therefore counts as the workload's only if it was adopted, if the replica has containers in
/// it, or if it writes to the workload's mounts.
fn select<'a>(all: &'a [Value], names: &Names, query: &ForeignQuery) -> Vec<(&'a Value, bool)> {
    let plan = &*query.plan;
    let own = || {
        all.iter()
            .filter(|listed| label(listed, OWNER) == names.owner() && label(listed, WORKLOAD) == plan.workload.as_str())
    };
    let foreign = || all.iter().filter(|listed| is_foreign(listed));
    let desired = desired_project(plan);
    let mut projects: BTreeSet<&str> = own().map(|listed| label(listed, COMPOSE_PROJECT)).collect();
    projects.extend(query.project.as_deref());
    let uses_mounts = |listed: &Value| {
        label(listed, COMPOSE_PROJECT) == desired
            && shares_mount(listed, &plan.program, &[MountKind::Data, MountKind::Host])
    };
    if plan.original.is_some() || foreign().any(uses_mounts) {
        projects.insert(&desired);
    }

    let recorded = || plan.original.iter().flat_map(|original| &original.containers);
    let mut selected = Vec::new();
    for listed in foreign() {
        let project = label(listed, COMPOSE_PROJECT);
        let service = label(listed, COMPOSE_SERVICE);
        let is_planned = plan.program.containers.iter().any(|containers| containers.images.contains_key(service));
        let is_same_project = projects.contains(project)
            || (shares_mount(listed, &plan.program, &[MountKind::Data])
                && name_in_files(plan).is_some_and(|name| name == project));
        // A one-off service that had finished before the adoption is not in the list of adopted containers. Leave its
        // container alone, so that users can run it again, until the replica has its own container for that service.
        let had_finished = plan.original.is_some()
            && query.one_offs.contains(service)
            && recorded().all(|original| original.service != service);
        let has_clone =
            own().any(|own| label(own, COMPOSE_SERVICE) == service && label(own, COMPOSE_PROJECT) == project);
        let is_in_use = had_finished && !has_clone;
        if is_planned && is_same_project && !is_in_use && !is_gone(listed) {
            selected.push((listed, had_finished || recorded().any(|original| listed["Id"] == original.id.as_str())));
        }
    }
    selected
}

/// Describes the members of the project, followed by the other `writers` of its data. `all` is all containers.
pub(crate) async fn describe(
    client: &Client,
    all: &[Value],
    writers: &[DataWriter<'_>],
    names: &Names,
    query: &ForeignQuery,
    is_podman: bool,
) -> Result<Vec<ForeignContainer>, EngineError> {
    let members = if query.is_project { select(all, names, query) } else { Vec::new() };
    let mut selected: Vec<_> =
        members.iter().map(|(listed, is_adopted)| (*listed, ForeignRole::Member, *is_adopted)).collect();
    for writer in writers {
        if members.iter().all(|(member, _)| member["Id"] != writer.listed["Id"]) {
            selected.push((writer.listed, writer.role, false));
        }
    }
    let mut found = Vec::new();
    for (listed, role, is_adopted) in selected {
        let id = text(&listed["Id"]);
        let may_remove = role == ForeignRole::Member && !is_adopted;
        let mut has_failed_start = false;
        let state = if !is_stopped(listed) {
            ForeignState::Running
        } else if is_blocked(listed) {
            if role == ForeignRole::Member {
                let inspected = find(client, &format!("/containers/{}/json", escaped(id))).await?.unwrap_or_default();
                has_failed_start = text(&inspected["State"]["Error"]).contains(BLOCK);
            }
            ForeignState::Blocked
        } else if !may_remove && !can_block(listed, is_podman) {
            // Stopping this container is all that the node can do, so report it as blocked.
            ForeignState::Blocked
        } else {
            ForeignState::Stopped
        };
        found.push(ForeignContainer {
            id: id.to_owned(),
            name: listed_name(listed).to_owned(),
            service: label(listed, COMPOSE_SERVICE).to_owned(),
            role,
            state,
            has_running_owner: writers.iter().any(|writer| writer.listed["Id"] == id && writer.has_running_owner),
            is_adopted,
            has_failed_start,
        });
    }
    Ok(found)
}

/// Returns whether a container can be blocked by connecting it to a nonexistent network. That does not work on Podman,
/// which rejects such a network, or for a container that uses another container's network namespace, whose networks
/// Docker ignores.
pub(crate) fn can_block(container: &Value, is_podman: bool) -> bool {
    !is_podman && !text(&container["HostConfig"]["NetworkMode"]).starts_with("container:")
}

/// Blocks a stopped container. If it is running, the engine reports that the network is missing.
pub(crate) async fn block(client: &Client, network: &str, id: &str) -> Result<(), EngineError> {
    let body = json!({ "Container": id, "EndpointConfig": {} });
    client.post(&format!("/networks/{}/connect", escaped(network)), &body).await.map(drop)
}

/// Saves a stopped container's files in an image, removes the container but not its volumes, and returns the image's
/// name. The engine rejects the removal if the container is running.
pub(crate) async fn save_and_remove(client: &Client, id: &str) -> Result<String, EngineError> {
    let tag: String = id.chars().take(SHORT_ID).collect();
    let path = format!("/commit?container={}&repo={SAVED}&tag={}&pause=0", escaped(id), escaped(&tag));
    client.call(Request::post(path).json(&json!({})).timeout(SAVE_TIMEOUT)).await?;
    client.delete(&format!("/containers/{}", escaped(id))).await?;
    Ok(format!("{SAVED}:{tag}"))
}

pub(crate) async fn unblock(client: &Client, network: &str, id: &str) -> Result<(), EngineError> {
    let inspected = find(client, &format!("/containers/{}/json", escaped(id))).await?.unwrap_or_default();
    if networks(&inspected).all(|name| name != network) {
        return Ok(());
    }
    let body = json!({ "Container": id, "Force": true });
    client.post(&format!("/networks/{}/disconnect", escaped(network)), &body).await.map(drop)
}

/// Selects the containers to unblock for workloads that are not in `kept`, each with the network that blocks it. A
/// Compose container stays blocked if another unblocked container has the same service and number, because Compose
/// would start both.
pub(crate) fn releasable<'a>(all: &'a [Value], names: &Names, kept: &BTreeSet<Name>) -> Vec<(&'a str, &'a str)> {
    let slot = |listed: &'a Value| [COMPOSE_PROJECT, COMPOSE_SERVICE, COMPOSE_NUMBER].map(|key| label(listed, key));
    let mut taken: BTreeSet<_> =
        all.iter().filter(|listed| is_foreign(listed) && !is_blocked(listed)).map(slot).collect();
    let mut due = Vec::new();
    for listed in all {
        let is_released =
            |network: &&String| names.blocked_for(network).is_some_and(|workload| !kept.contains(&workload));
        if let Some(network) = networks(listed).find(is_released)
            && (!is_foreign(listed) || taken.insert(slot(listed)))
        {
            due.push((text(&listed["Id"]), network.as_str()));
        }
    }
    due
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use postroad_cluster::{
        id::NodeId,
        workload::container::{
            ContainerKind, PinnedImage,
            original::{Original, OriginalContainer},
        },
    };

    use super::*;
    use crate::workload::docker::{
        definition::tests::Replica,
        names::{COMPOSE_HASH, COMPOSE_RUN},
    };

    /// Builds a listed container from words: its project, its service, and then its traits.
    fn listed(words: &str) -> Value {
        let all: Vec<&str> = words.split(' ').collect();
        let labels = json!({ COMPOSE_PROJECT: all[0], COMPOSE_SERVICE: all[1], COMPOSE_HASH: "" });
        let mut listed = json!({ "Id": words, "State": "exited", "Labels": labels });
        for word in &all[2..] {
            match *word {
                "own" => {
                    listed["Labels"][OWNER] = json!("owner");
                    listed["Labels"][WORKLOAD] = json!("shop");
                }
                "run" => listed["Labels"][COMPOSE_RUN] = json!("True"),
                "data" => listed["Mounts"] = json!([{ "Name": "shop_db", "RW": true }]),
                "blocked" => listed["NetworkSettings"] = json!({ "Networks": { format!("{BLOCK}shop.owner"): {} } }),
                _ => {}
            }
        }
        listed
    }

    #[test]
    fn only_containers_of_the_workloads_project_and_services_are_foreign() {
        for (is_adopted, all, expected) in [
            (false, "shop db own,shop db,shop web,shop debug,shop db run,blog db", "shop db,shop web"),
            (false, "shop db,shop web", ""),
            (false, "shop db data,shop web", "shop db data,shop web"),
            (false, "blog db data,shop web data", ""),
            (true, "shop db original,shop db,shop migrate", "shop db original (adopted),shop db"),
            (true, "shop migrate own,shop migrate", "shop migrate (adopted)"),
        ] {
            let mut plan = Replica::new(ContainerKind::Compose, &[]).plan;
            let spec = plan.program.containers.as_mut().unwrap();
            spec.images = ["db", "migrate", "web"].map(|name| (name.to_owned(), PinnedImage::default())).into();
            spec.mounts = vec![Mount { service: "db".to_owned(), source: "shop_db".to_owned(), ..Mount::default() }];
            let db = OriginalContainer {
                id: "shop db original".to_owned(),
                service: "db".to_owned(),
                restart_policy: "no".to_owned(),
            };
            plan.original =
                is_adopted.then(|| Original { node: NodeId(1), name: "shop".to_owned(), containers: vec![db] });
            let query = ForeignQuery {
                plan: Arc::new(plan),
                is_project: true,
                project: None,
                one_offs: ["migrate".to_owned()].into(),
            };
            let containers: Vec<Value> = all.split(',').map(listed).collect();
            let found: Vec<String> = select(&containers, &Names::new("owner".to_owned()), &query)
                .into_iter()
                .map(|(container, is_adopted)| {
                    format!("{}{}", text(&container["Id"]), if is_adopted { " (adopted)" } else { "" })
                })
                .collect();
            assert_eq!(found.join(","), expected, "{all}");
        }
    }

    #[test]
    fn removing_a_workload_leaves_one_startable_container_per_service() {
        let all = ["shop db blocked newer", "shop db blocked", "shop web blocked", "shop web"].map(listed);
        let ids = |owner: &str, kept: &[&str]| {
            let kept = kept.iter().map(|name| name.parse().unwrap()).collect();
            releasable(&all, &Names::new(owner.to_owned()), &kept).into_iter().map(|(id, _)| id).collect::<Vec<_>>()
        };
        assert_eq!(ids("owner", &[]), ["shop db blocked newer"]);
        assert!(ids("owner", &["shop"]).is_empty() && ids("other", &[]).is_empty());
    }
}
