//! Creates a replica's containers. Creation is idempotent: a retry finds existing containers by their names and labels.

use std::path::Path;

use hyper::StatusCode;
use postroad_actors::ports::engine::{EngineError, EngineErrorKind};
use postroad_cluster::{printable::some, workload::container::ONLY_SERVICE};
use serde_json::{Value, json};

pub use super::setup::Setup;
use super::{
    contents::{Cloned, Contents, Networks, Project, members},
    request, subnets,
};
use crate::workload::docker::{
    client::{Client, Request, escaped},
    compose::{Tool, replica},
    images::inspect_image,
    inspect::{items, text},
    log_limit,
    mounts::request as mounts,
    names::{COMPOSE_PROJECT, COMPOSE_SERVICE, GATE_MOUNT, ROOT_GATE_MOUNT},
};

/// Creates the containers of a replica that do not exist yet, and their networks.
///
/// # Errors
/// Fails if the engine or the Compose tool fails, if an unrelated container has the replica's name, or if a created
/// container does not match the request. The caller must remove whatever was created.
pub async fn create(client: &Client, tool: &Tool, setup: &Setup<'_>) -> Result<(), EngineError> {
    reserve_subnets(client, setup).await?;
    match setup.contents()? {
        Contents::Container(cloned) => container(client, &cloned, setup).await,
        Contents::Project(contents) => {
            let model = replica::model(&contents, setup)?;
            project(client, tool, &contents, &model, &setup.name, setup).await.map(drop)
        }
    }
}

pub(crate) async fn reserve_subnets(client: &Client, setup: &Setup<'_>) -> Result<(), EngineError> {
    for network in subnets::fixed(setup.plan) {
        // Ignore a rejected network, because it may belong to another workload. The error is reported when the
        // network's own workload is created.
        match add_networks(client, &network, setup).await {
            Err(error) if error.is_transient() => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// Fetches an object from the engine, or returns `None` if it does not exist.
pub(crate) async fn find(client: &Client, path: &str) -> Result<Option<Value>, EngineError> {
    match client.get(path).await {
        Err(error) if error.kind == EngineErrorKind::Missing => Ok(None),
        response => response.map(Some),
    }
}

async fn container(client: &Client, cloned: &Cloned, setup: &Setup<'_>) -> Result<(), EngineError> {
    let mut image = Value::Null;
    let settings = &setup.plan.program.settings;
    if settings.group.is_some() && settings.user.is_none() && !cloned.config.contains_key("User") {
        image = inspect_image(client, setup.image(ONLY_SERVICE)?).await?.unwrap_or_default();
    }
    let mut request = request::container(cloned, setup, text(&image["Config"]["User"]))?;
    let host = &request["HostConfig"];
    let requested = items(&host["Mounts"]).iter().map(|mount| text(&mount["Target"]));
    let requested = requested.chain(items(&host["Binds"]).iter().filter_map(|bind| text(bind).split(':').nth(1)));
    let requested: Vec<&str> = requested.chain(members(&host["Tmpfs"]).map(|(path, _)| path.as_str())).collect();
    mounts::check_image(client, setup, ONLY_SERVICE, &requested).await?;
    mounts::prepare(client, setup, ONLY_SERVICE, &cloned.mounted_files).await?;
    add_networks(client, &cloned.networks, setup).await?;
    let mut created = create_or_find(client, &request, setup).await?;
    // Only a created container shows whether the engine limits logs by default, and its settings cannot be changed.
    if created["State"]["Status"] == "created"
        && let Some(limited) = log_limit::limited(&created["HostConfig"]["LogConfig"])
    {
        client.delete(&format!("/containers/{}", escaped(text(&created["Id"])))).await?;
        request["HostConfig"]["LogConfig"] = limited;
        created = create_or_find(client, &request, setup).await?;
    }
    check(&created, setup)?;
    let ignored = request::ignored(&request, &created);
    // Skip this check on Podman. It reports settings in a different form than it accepts them, so they cannot be
    // compared with the request.
    if !ignored.is_empty() && !setup.info.is_podman {
        let version = &setup.info.version;
        let ignored = some(ignored);
        let message = format!("{version} does not support the container setting {ignored}. Upgrade the engine");
        return Err(EngineError::refused(message));
    }
    for (network, aliases) in cloned.endpoints.iter().skip(1) {
        if created["NetworkSettings"]["Networks"].get(network).is_none() {
            let body = json!({ "Container": created["Id"], "EndpointConfig": request::endpoint(cloned, setup, network, aliases) });
            client.post(&format!("/networks/{}/connect", escaped(network)), &body).await?;
        }
    }
    Ok(())
}

/// Creates the replica's only container unless it exists, and inspects it.
async fn create_or_find(client: &Client, request: &Value, setup: &Setup<'_>) -> Result<Value, EngineError> {
    let name = escaped(&setup.name);
    let response = client.send(Request::post(format!("/containers/create?name={name}")).json(request)).await?;
    // Podman reports a name conflict with a different status.
    if response.status != StatusCode::CONFLICT && !response.message().contains("already in use") {
        response.success()?;
    }
    let created = find(client, &format!("/containers/{name}/json")).await?.ok_or_else(|| {
        EngineError::new(EngineErrorKind::Unanswered, format!("the engine is still creating {}", setup.name))
    })?;
    if !setup.owns(&created["Config"]["Labels"]) {
        return Err(foreign_container_error(&setup.name));
    }
    Ok(created)
}

/// Creates a model's services with the Compose tool, under a project name that is unique to the replica. Returns the
/// inspected containers of that project.
pub(crate) async fn project(
    client: &Client,
    tool: &Tool,
    project: &Project,
    model: &Value,
    name: &str,
    setup: &Setup<'_>,
) -> Result<Vec<Value>, EngineError> {
    // Check for unrelated containers first, because Compose takes over any container that has the project's label.
    listed_project(client, name, setup).await?;
    for (name, service) in members(&model["services"]) {
        let requested = items(&service["volumes"]).iter().map(|volume| text(&volume["target"]));
        let memory = service["tmpfs"].as_str().into_iter().chain(items(&service["tmpfs"]).iter().map(text));
        mounts::check_image(client, setup, name, &requested.chain(memory).collect::<Vec<_>>()).await?;
        mounts::prepare(client, setup, name, &project.mounted_files).await?;
    }
    add_networks(client, &project.networks, setup).await?;
    fill_gate(project, setup)?;
    tool.create(client, name, model).await?;
    let mut created = Vec::new();
    for id in listed_project(client, name, setup).await? {
        let inspected = client.get(&format!("/containers/{}/json", escaped(&id))).await?;
        check(&inspected, setup)?;
        created.push(inspected);
    }
    Ok(created)
}

/// Writes each service's secrets and configs to the replica's gate directory.
pub(crate) fn fill_gate(project: &Project, setup: &Setup<'_>) -> Result<(), EngineError> {
    let Some(gate) = setup.gate else { return Ok(()) };
    replica::fill_gate(&replica::files(project, setup), gate).map_err(|error| {
        EngineError::refused(format!("could not write the project's files to {}: {error}", gate.directory))
    })
}

/// Returns the IDs of the containers that have the project's label or a name that Compose would generate. Fails if any
/// of them does not belong to the replica.
async fn listed_project(client: &Client, project: &str, setup: &Setup<'_>) -> Result<Vec<String>, EngineError> {
    let listed = client.get("/containers/json?all=1").await?;
    let start = format!("{project}-");
    let mut ids = Vec::new();
    for container in items(&listed) {
        let name = text(&container["Names"][0]).trim_start_matches('/');
        let labels = &container["Labels"];
        if labels[COMPOSE_PROJECT] == project || name.starts_with(&start) {
            if !setup.owns(labels) {
                return Err(foreign_container_error(name));
            }
            ids.push(text(&container["Id"]).to_owned());
        }
    }
    Ok(ids)
}

fn foreign_container_error(name: &str) -> EngineError {
    EngineError::refused(format!(
        "the replica needs the name {name}, which is taken by a container that this node did not create. Rename that \
         container with docker rename"
    ))
}

async fn add_networks(client: &Client, networks: &Networks, setup: &Setup<'_>) -> Result<(), EngineError> {
    for (name, bridge) in networks {
        if has_network(client, name).await? {
            continue;
        }
        let bridge = bridge.as_ref().ok_or_else(|| {
            EngineError::refused(format!(
                "the network {name} does not exist on this host. Create it: docker network create {name}"
            ))
        })?;
        // Another replica may have created the network concurrently.
        if let Err(error) = client.post("/networks/create", &request::network(name, bridge, setup)).await
            && !has_network(client, name).await?
        {
            return Err(error);
        }
    }
    Ok(())
}

/// Returns whether the network exists. It lists all networks, because a lookup by name would also match an ID prefix.
pub(crate) async fn has_network(client: &Client, name: &str) -> Result<bool, EngineError> {
    Ok(items(&client.get("/networks").await?).iter().any(|network| network["Name"] == name))
}

/// Verifies that a created container has only the volumes in the workload's record (AV-3), and that it can be fenced.
pub(crate) fn check(created: &Value, setup: &Setup<'_>) -> Result<(), EngineError> {
    let host = &created["HostConfig"];
    let service = text(&created["Config"]["Labels"][COMPOSE_SERVICE]);
    mounts::check_created(created, setup, service)?;
    let Some(gate) = setup.gate else { return Ok(()) };
    if setup.info.is_podman {
        return Ok(());
    }
    // Closing the gate blocks a start only if the container bind-mounts something from the gate directory. The mount
    // must not create a missing source, because that would reopen a closed gate.
    let is_gated = items(&host["Mounts"]).iter().any(|mount| {
        mount["Type"] == "bind"
            && [GATE_MOUNT, ROOT_GATE_MOUNT].iter().any(|path| Path::new(text(&mount["Target"])).starts_with(path))
            && Path::new(text(&mount["Source"])).starts_with(&gate.directory)
            && mount["BindOptions"]["CreateMountpoint"] != true
    });
    let is_restarted = !["", "no"].contains(&text(&host["RestartPolicy"]["Name"]));
    if is_gated && !is_restarted && host["CgroupParent"] == gate.cgroup_parent.as_str() {
        return Ok(());
    }
    Err(EngineError::refused(format!(
        "{} was created without the mount, cgroup or restart policy that fencing requires. Upgrade the engine and \
         Compose",
        text(&created["Name"]).trim_start_matches('/')
    )))
}
