//! Describes a container or Compose project that is running on this host, without changing anything in the engine.

use std::time::Duration;

use futures_util::future::try_join_all;
use postroad_actors::ports::{
    engine::{EngineError, EngineInfo},
    original::{Description, OriginalQuery, RunningOriginal, UsedImage},
};
use postroad_cluster::{
    printable::{cleaned, some},
    workload::{
        container::{ONLY_SERVICE, is_engine_name},
        limits::{SERVICE_BYTES_MAX, SERVICES_MAX},
    },
};
use postroad_core::collect::StableSort;
use serde_json::Value;

use super::{
    clone::{Inspected, is_builtin},
    contents::{Contents, is_set, member, members},
    create::find,
};
use crate::workload::docker::{
    client::{Client, Request, escaped, filters},
    compose::{
        Tool,
        running::{self, HASH_LABEL, Member},
    },
    images::inspect_image,
    inspect::{self, SHORT_ID, items, text},
    mounts::described,
    names::{COMPOSE_PROJECT, COMPOSE_RUN},
    obstacles::{COMPOSE_WARNING, Findings as _, HAS_MOUNTS, NETWORK, SETTING_DROPPED, TOO_LARGE, container},
};

/// The timeout for diffing a container's files against its image. Some storage drivers read every file to do this.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(5);

/// Describes a container or project, or returns `None` if it does not exist.
///
/// # Errors
/// Fails if the engine fails.
pub async fn describe(client: &Client, tool: &Tool, query: OriginalQuery) -> Result<Option<Description>, EngineError> {
    let (OriginalQuery::Any(name) | OriginalQuery::Container(name) | OriginalQuery::Project(name)) = &query;
    if !is_engine_name(name) {
        let name = cleaned(name, SERVICE_BYTES_MAX);
        return Err(EngineError::refused(format!("{name:?} is not a valid container or project name")));
    }
    let info = client.info().await?;
    let mut listed = Vec::new();
    if !matches!(query, OriginalQuery::Container(_)) {
        let filter = filters(&[("label", &format!("{COMPOSE_PROJECT}={name}")), ("label", HASH_LABEL)]);
        listed = items(&client.get(&format!("/containers/json?all=1&{filter}")).await?).to_vec();
        listed.retain(|container| container["Labels"][COMPOSE_RUN] != "True");
    }
    // The leftovers of a stopped project must not shadow a container with the same name.
    if !matches!(query, OriginalQuery::Project(_))
        && !listed.iter().any(|container| container["State"] == "running")
        && let Some(container) = find_by_name(client, name).await?
    {
        return describe_single(client, container, &info).await.map(block_old_cli).map(Some);
    }
    if listed.is_empty() {
        return Ok(None);
    }
    project(client, tool, name, &listed, &info).await.map(block_old_cli).map(Some)
}

/// Keeps the CLI of an earlier release from adopting something that has mounts, because it would adopt the definition
/// without them. This adds an obstacle, which newer CLIs ignore if the description has a definition.
fn block_old_cli(mut found: Description) -> Description {
    if found.definition.is_some() && !found.mounted.mounts.is_empty() {
        let message = format!("{} has mounts, which this release of the CLI cannot adopt", found.name);
        found.add_obstacle(HAS_MOUNTS, message, "Upgrade all nodes. To see their releases, run: postroad node list");
    }
    found
}

/// Finds a container by name, or by an ID prefix that is at least as long as a short ID. The engine matches any ID
/// prefix, and a name such as `db` or `cafe` could be a prefix of another container's ID.
async fn find_by_name(client: &Client, name: &str) -> Result<Option<Value>, EngineError> {
    let is_match = |container: &Value| {
        text(&container["Name"]).trim_start_matches('/') == name
            || name.len() >= SHORT_ID && text(&container["Id"]).starts_with(name)
    };
    Ok(find(client, &format!("/containers/{}/json", escaped(name))).await?.filter(is_match))
}

async fn describe_single(client: &Client, container: Value, info: &EngineInfo) -> Result<Description, EngineError> {
    let Member { container, image, changes } = complete(client, container).await?;
    let mut networks = Vec::new();
    for (network, _) in members(&container["NetworkSettings"]["Networks"]) {
        if !is_builtin(network) {
            networks.extend(find(client, &format!("/networks/{}", escaped(network))).await?);
        }
    }
    let inspected = Inspected {
        container,
        image,
        networks,
        engine: client.get("/info").await?,
        is_podman: info.is_podman,
        has_fixed_restart_policy: info.has_fixed_restart_policies,
    };
    Ok(describe_container(&inspected, changes.as_ref()))
}

pub(super) fn describe_container(inspected: &Inspected, changes: Option<&Value>) -> Description {
    let name = inspected.name();
    let container = &inspected.container;
    let cloned = inspected.cloned();
    let mut found = Description { name: name.to_owned(), ..Description::default() };
    let reference = text(&container["Config"]["Image"]);
    let id = text(&container["Image"]);
    found
        .images
        .insert(ONLY_SERVICE.to_owned(), UsedImage { reference: reference.to_owned(), id: Some(id.to_owned()) });
    found.containers.push(original(container, ONLY_SERVICE));
    if member(&cloned.host, "NetworkMode") == "host" {
        found.on_host_network.insert(ONLY_SERVICE.to_owned());
    }
    container::state(&mut found, container, inspected.has_fixed_restart_policy);
    container::settings(&mut found, container);
    container::written(&mut found, container, changes, &[]);
    described::add_container_mounts(&mut found, container);
    if inspected.image.is_null() {
        let message = format!(
            "clones will keep the defaults of {reference} after updates, because the engine does not report them"
        );
        found.warn(SETTING_DROPPED, message, "Pull or build the image again before you adopt the container");
    }
    let labels = &container["Config"]["Labels"];
    if is_set(&labels[HASH_LABEL]) {
        let project = text(&labels[COMPOSE_PROJECT]);
        let message =
            format!("{name} is part of the project {project}, so the next docker compose up may start it again");
        found.warn(
            COMPOSE_WARNING,
            message,
            format!("Remove it from the Compose files, or adopt the whole project with --project {project}"),
        );
    }
    for about in &inspected.networks {
        let network = text(&about["Name"]);
        let others = members(&about["Containers"]).map(|(_, other)| text(&other["Name"]));
        let others = some(others.filter(|other| *other != name));
        if !others.is_empty() {
            let message = format!("{name} shares the network {network} with {others}, which will stay on this host");
            found.warn(NETWORK, message, "If it needs them, use --link to give it links with the same names");
        }
        if about["Driver"] != "bridge" {
            let message = format!("the network {network} uses the driver {}", text(&about["Driver"]));
            found.warn(NETWORK, message, "Create a network with that name on each host that may run the workload");
        }
    }
    found.define(&Contents::Container(cloned))
}

async fn project(
    client: &Client,
    tool: &Tool,
    name: &str,
    listed: &[Value],
    info: &EngineInfo,
) -> Result<Description, EngineError> {
    if listed.len() > SERVICES_MAX {
        let mut found = Description { name: name.to_owned(), is_project: true, ..Description::default() };
        found.add_obstacle(
            TOO_LARGE,
            format!("the project has more than {SERVICES_MAX} containers"),
            "Split the project",
        );
        return Ok(found);
    }
    let mut all = try_join_all(listed.iter().map(|container| listed_member(client, container))).await?;
    all.stable_sort_by(|one, other| text(&one.container["Name"]).cmp(text(&other.container["Name"])));
    let mut found = running::describe(tool, name, &all, info.has_fixed_restart_policies).await;
    found.containers = all
        .iter()
        .filter(|member| member.is_alive())
        .map(|member| original(&member.container, member.service()))
        .collect();
    Ok(found)
}

async fn listed_member(client: &Client, listed: &Value) -> Result<Member, EngineError> {
    complete(client, client.get(&format!("/containers/{}/json", escaped(text(&listed["Id"])))).await?).await
}

async fn complete(client: &Client, mut container: Value) -> Result<Member, EngineError> {
    let mut image = image_config(client, text(&container["Image"])).await?;
    if image.is_none()
        && let Some(id) = rebuilt_image(client, &container).await?
    {
        image = image_config(client, &id).await?;
        container["Image"] = Value::String(id);
    }
    let image = image.ok_or_else(|| {
        let name = text(&container["Name"]).trim_start_matches('/');
        EngineError::refused(format!("the engine no longer has the image of {name}. Create the container again"))
    })?;
    let changes = Request::get(format!("/containers/{}/changes", escaped(text(&container["Id"]))));
    let changes = client.call(changes.timeout(CHANGES_TIMEOUT)).await.ok();
    Ok(Member { container, image, changes })
}

/// Returns an image's `Config`. The result is `None` if the image is missing, and null if the engine cannot inspect it.
async fn image_config(client: &Client, id: &str) -> Result<Option<Value>, EngineError> {
    match inspect_image(client, id).await {
        Ok(image) => Ok(image.map(|image| image["Config"].clone())),
        Err(error) if error.is_transient() => Err(error),
        Err(_) => Ok(Some(Value::Null)),
    }
}

/// Finds an image with the same manifest as the image that a container was created from, and returns its ID. In the
/// containerd store, an image's ID also covers its build record. A rebuild without changes therefore gives the same
/// content a new ID, while Compose keeps the container that refers to the old ID.
async fn rebuilt_image(client: &Client, container: &Value) -> Result<Option<String>, EngineError> {
    let Some(digest) = container["ImageManifestDescriptor"]["digest"].as_str() else { return Ok(None) };
    let images = client.get("/images/json?manifests=1").await?;
    let is_same = |manifest: &Value| manifest["Descriptor"]["digest"] == digest;
    let rebuilt = items(&images).iter().find(|image| items(&image["Manifests"]).iter().any(is_same));
    Ok(rebuilt.map(|image| text(&image["Id"]).to_owned()))
}

fn original(container: &Value, service: &str) -> RunningOriginal {
    RunningOriginal {
        id: text(&container["Id"]).to_owned(),
        name: text(&container["Name"]).trim_start_matches('/').to_owned(),
        service: service.to_owned(),
        restart_policy: inspect::restart_policy(container),
    }
}
