//! Chooses the names of a project and its containers as Compose would, and renames containers to match.

use std::collections::BTreeMap;

use postroad_actors::ports::{
    engine::{Container, ContainerPlan, EngineError},
    services::Service,
};
use postroad_cluster::{id::Name, workload::container::is_engine_name};
use postroad_core::collect::Collect;
use serde_json::Value;

use crate::workload::docker::{
    client::{Client, escaped},
    definition::{
        contents::{Object, Project, member, members},
        setup::Setup,
    },
    inspect::{SHORT_ID, is_in_project, items, text},
    names::{COMPOSE_SERVICE, Names, OWNER, RESERVED_FOR, WORKLOAD, is_blocked},
};

pub(super) struct Naming {
    /// The project name in the containers' labels.
    pub(super) project: String,
    /// The project name in the containers' names. It differs from `project` if another project on this host has that
    /// name.
    desired_project: String,
    container_names: BTreeMap<String, String>,
}

/// Returns the name of the adopted project if this host knows it, and otherwise the workload's name.
pub(super) fn desired_project(plan: &ContainerPlan) -> String {
    let original = plan.original.as_ref().or(plan.data.original.as_ref());
    original.map_or_else(|| plan.workload.to_string(), |original| original.name.clone())
}

/// Returns the `container_name` of each service that has one.
pub(super) fn container_names(project: &Project) -> BTreeMap<String, String> {
    let guess = |(name, service): (&String, &Object)| Some((name.clone(), last_alias(service)?));
    let known = project.origin.container_names.clone();
    let mut names = known.unwrap_or_else(|| project.services.iter().filter_map(guess).collect_map());
    names.retain(|_, name| is_engine_name(name));
    names
}

/// Recovers `container_name` from a release 0.3.0 definition, which stores it only as the last alias on each of the
/// service's networks.
fn last_alias(service: &Object) -> Option<String> {
    let mut last = members(member(service, "networks")).map(|(_, endpoint)| items(&endpoint["aliases"]).last());
    let first = last.next()??;
    last.all(|other| other == Some(first)).then(|| text(first).to_owned())
}

impl Naming {
    /// Chooses the names. `earlier` is the project name of the replica's existing containers, and `listed` is all
    /// containers in the engine.
    ///
    /// Two projects with the same name would share networks, and each would treat the other's containers as intruders.
    /// A replica therefore does not take the name of a project that is running or that belongs to another workload.
    pub(super) fn new(
        setup: &Setup<'_>,
        names: &Names,
        project: &Project,
        earlier: Option<String>,
        listed: &[Value],
    ) -> Self {
        let desired_project = desired_project(setup.plan);
        let is_conflicting = |container: &Value| {
            let labels = &container["Labels"];
            let is_own = labels[OWNER] == names.owner() && labels[WORKLOAD] == setup.plan.workload.as_str();
            let is_in_use = container["State"] == "running" || labels[OWNER].is_string();
            is_in_project(labels, &desired_project) && is_in_use && !is_own
        };
        let is_free = setup.plan.original.is_some() || !listed.iter().any(is_conflicting);
        let first = if is_free { desired_project.clone() } else { setup.name.clone() };
        Self { project: earlier.unwrap_or(first), desired_project, container_names: container_names(project) }
    }

    pub(super) fn container(&self, service: &Service, number: u32) -> String {
        match self.container_names.get(&service.name) {
            Some(name) if service.scale == 1 => name.clone(),
            _ => format!("{}-{}-{number}", self.desired_project, service.name),
        }
    }
}

/// Returns the suffix that is appended to an adopted container's name when its replacement takes that name.
fn suffix(workload: &Name) -> String {
    format!(".original-of-{workload}")
}

pub(super) fn listed_name(container: &Value) -> &str {
    // A container that others link to is also listed under each of their names.
    let mut names = items(&container["Names"]).iter().map(|name| text(name).trim_start_matches('/'));
    names.find(|name| !name.contains('/')).unwrap_or_default()
}

pub(super) async fn rename(client: &Client, id: &str, name: &str) -> Result<(), EngineError> {
    client.post(&format!("/containers/{}/rename?name={}", escaped(id), escaped(name)), &Value::Null).await.map(drop)
}

/// Returns whether a listed container is one of the plan's adopted containers and is not running. This includes the
/// container of a service that finished before the adoption, although the plan does not list it.
fn is_stopped_original(plan: &ContainerPlan, listed: &Value) -> bool {
    let Some(original) = &plan.original else { return false };
    let labels = &listed["Labels"];
    let is_recorded = original.containers.iter().any(|container| listed["Id"] == container.id.as_str());
    let had_finished = is_in_project(labels, &original.name)
        && labels[OWNER].is_null()
        && original.containers.iter().all(|container| labels[COMPOSE_SERVICE] != container.service.as_str());
    (is_recorded || had_finished) && listed["State"] != "running"
}

/// Renames a container that the node created to the name that Compose would give it. The name acts as a lock: Compose
/// starts a new container only after giving it this name, so it cannot start a second one for the service while the
/// name is taken.
pub(crate) async fn take_name(client: &Client, plan: &ContainerPlan, container: &Container) -> Result<(), EngineError> {
    let desired = &container.wanted_name;
    let listed = client.get("/containers/json?all=1").await?;
    let holder_of = |name: &str| items(&listed).iter().find(|other| listed_name(other) == name);
    let as_original = format!("{desired}{}", suffix(&plan.workload));
    match holder_of(desired) {
        None => {}
        Some(holder) if holder["Id"] == container.id.as_str() => return Ok(()),
        Some(holder) if is_stopped_original(plan, holder) && holder_of(&as_original).is_none() => {
            rename(client, text(&holder["Id"]), &as_original).await?;
        }
        // Do not remove a placeholder here. Its workload would notice that, and reserve the name again.
        Some(holder) if is_blocked(holder) || holder["Labels"][RESERVED_FOR].is_string() => {
            let id = text(&holder["Id"]);
            rename(client, id, &format!("{desired}.blocked-{}", id.get(..SHORT_ID).unwrap_or(id))).await?;
        }
        Some(_) => return Err(EngineError::refused(format!("another container is already named {desired}"))),
    }
    match rename(client, &container.id, desired).await {
        // Another client is creating a container with this name, which the engine reserves before it lists the
        // container. Our container must not start until it is known whose container that is.
        Err(error) if error.message.contains("already in use") => {
            Err(EngineError::unavailable(format!("another client is creating a container named {desired}")))
        }
        renamed => renamed,
    }
}

/// Gives a workload's adopted containers their names back. A container whose name is still taken keeps its suffix.
pub(crate) async fn restore(client: &Client, workload: &Name) -> Result<(), EngineError> {
    let listed = client.get("/containers/json?all=1").await?;
    let suffix = suffix(workload);
    for container in items(&listed) {
        let Some(name) = listed_name(container).strip_suffix(&suffix) else { continue };
        match rename(client, text(&container["Id"]), name).await {
            Ok(()) => {}
            Err(error) if error.is_transient() => return Err(error),
            Err(error) => {
                tracing::warn!(%workload, %error, "could not restore the name of the original container {name}");
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::container::ContainerKind;
    use serde_json::json;

    use super::*;
    use crate::workload::docker::{
        definition::tests::Replica,
        names::{COMPOSE_HASH, COMPOSE_PROJECT},
    };

    #[test]
    fn replica_avoids_project_names_that_are_running_or_owned_by_another_workload() {
        let replica = Replica::new(ContainerKind::Compose, &[]);
        let names = Names::new("owner".to_owned());
        let web = Service { name: "web".to_owned(), scale: 1, ..Service::default() };
        for (state, owner, workload, earlier, expected) in [
            ("exited", None, None, None, "shop"),
            ("running", None, None, None, "shop-7-owner"),
            ("running", None, None, Some("shop"), "shop"),
            ("running", Some("owner"), Some("shop"), None, "shop"),
            ("exited", Some("owner"), Some("blog"), None, "shop-7-owner"),
        ] {
            let labels = json!({ COMPOSE_PROJECT: "shop", COMPOSE_HASH: "", OWNER: owner, WORKLOAD: workload });
            let listed = [json!({ "State": state, "Labels": labels })];
            let naming =
                Naming::new(&replica.setup(), &names, &Project::default(), earlier.map(str::to_owned), &listed);
            assert_eq!(naming.project, expected, "{state} {workload:?}");
            assert_eq!(naming.container(&web, 1), "shop-web-1");
        }
    }

    #[test]
    fn missing_container_names_are_recovered_from_aliases() {
        let services = json!({
            "db": { "networks": { "a": { "aliases": ["sql", "shop-db"] }, "b": { "aliases": ["shop-db"] } } },
            "web": { "networks": { "a": { "aliases": ["www"] }, "b": {} } },
            "vpn": { "network_mode": "host" },
        });
        let mut project: Project = serde_json::from_value(json!({ "services": services })).unwrap();
        assert_eq!(json!(container_names(&project)), json!({ "db": "shop-db" }));
        project.origin.container_names = Some(BTreeMap::new());
        assert_eq!(container_names(&project), BTreeMap::new());
    }
}
