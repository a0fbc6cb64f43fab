//! Runs a single command in a new container with a service's settings, like `docker compose run --rm --no-deps`.
//!
//! First, a *template* container is created in the same way as a replica's container, but is never started. The
//! command's container (the *one-off*) is a copy of the template without the parts that only a server needs: ports,
//! network names and the health check. The node makes that copy through the API, because the Compose tool always adds a
//! network alias and never closes the container's input.

use std::{sync::Arc, time::Duration};

use postroad_actors::ports::{
    command::{CommandControl, CommandFuture, CommandRequest, StartedCommand, TerminalSize},
    engine::{Container, ContainerPlan, EngineError, EngineErrorKind, OneOffContainer},
};
use postroad_cluster::printable::some;
use rustix::process::Pid;
use serde_json::{Value, json};
use tokio::{sync::oneshot, time::sleep};

use super::{
    attach::{DETACH_KEYS, attach, wait_for_process_exit},
    client::{Client, Request, escaped},
    compose::Tool,
    definition::{
        contents::{Contents, Object, Project, list_at, member, members, object_at},
        create::{Setup, create},
    },
    inspect::{items, text},
    names::{COMPOSE_NETWORK, COMPOSE_PROJECT, COMPOSE_RUN},
    template,
};
use crate::workload::message::EPOCH_VARIABLE;

/// The settings that share a namespace with another service, as pairs of Compose name and engine name.
const SHARED: [(&str, &str); 3] = [("network_mode", "NetworkMode"), ("ipc", "IpcMode"), ("pid", "PidMode")];

/// How long the engine may take to notice that a process has exited, and how often it is polled.
const EXIT_NOTICED_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A service's references to other services, resolved to the running containers.
#[derive(Debug, Default, PartialEq)]
struct ServiceReferences {
    /// Settings to merge into `HostConfig`.
    host: Object,
    /// The Compose keys of the service's networks.
    networks: Vec<String>,
    /// Links in the form `CONTAINER:ALIAS`.
    links: Vec<String>,
}

/// Creates and starts the container, and returns its ID. The caller must remove everything that has the labels of
/// `setup`.
pub(super) async fn start(
    client: &Client,
    tool: &Tool,
    setup: Setup<'_>,
    requested: &OneOffContainer,
) -> Result<(String, StartedCommand), EngineError> {
    let mut plan = ContainerPlan::clone(setup.plan);
    let mut references = ServiceReferences::default();
    let mut networks = Vec::new();
    match setup.contents()? {
        Contents::Project(mut project) => {
            let main = plan.program.containers.as_ref().map_or("", |spec| spec.service.as_str());
            let service = requested.request.service.as_deref().unwrap_or(main);
            references = isolate(&mut project, service, &requested.neighbors).map_err(EngineError::refused)?;
            networks = running_networks(client, &project, &references.networks, &requested.neighbors).await?;
            plan.definition = Contents::Project(project).encode();
        }
        Contents::Container(_) if requested.request.service.is_some() => {
            return Err(EngineError::refused("the workload is a single container, so it has no services"));
        }
        Contents::Container(_) => {}
    }
    let setup = Setup { plan: &plan, ..setup };
    create(client, tool, &setup).await?;
    let listed = client.get("/containers/json?all=1").await?;
    let template = items(&listed).iter().find(|container| setup.owns(&container["Labels"]));
    let template = template.ok_or_else(|| EngineError::unavailable("the engine did not create the container"))?;
    let template = client.get(&format!("/containers/{}/json", escaped(text(&template["Id"])))).await?;
    if references.networks.is_empty() && !references.host.contains_key("NetworkMode") {
        networks = extra_networks(&template, setup.info.is_podman);
    }

    let body = request(&template, &references, networks.first().map(String::as_str), requested);
    let endpoint = json!({ "Links": references.links });
    let further: Vec<(String, Value)> =
        networks.into_iter().skip(1).map(|network| (network, endpoint.clone())).collect();
    let id = template::create(client, &format!("{}-run", setup.name), &body, &further).await?;
    let started = run(client, &id, &requested.request).await?;
    Ok((id, started))
}

/// Reduces a project to one container of one service, with no dependencies on other services or networks.
fn isolate(project: &mut Project, name: &str, neighbors: &[Container]) -> Result<ServiceReferences, String> {
    let names: Vec<String> = project.services.keys().cloned().collect();
    let name = match &names[..] {
        [only] if name.is_empty() => only.as_str(),
        _ if name.is_empty() => {
            return Err(format!("the project has multiple services; specify one of {}", some(&names)));
        }
        _ => name,
    };
    let service = project.services.remove(name);
    let mut service =
        service.ok_or_else(|| format!("the project has no service {name}; its services are {}", some(&names)))?;
    let neighbor = |other: &str| {
        let found = neighbors.iter().find(|container| container.service == other);
        found.ok_or_else(|| format!("the service {name} needs the service {other}, which has no container"))
    };
    let networks = members(member(&service, "networks")).map(|(key, _)| key.clone()).collect();
    let mut references = ServiceReferences { networks, ..ServiceReferences::default() };
    for (key, engines) in SHARED {
        if let Some(other) = text(member(&service, key)).strip_prefix("service:") {
            references.host.insert(engines.to_owned(), json!(format!("container:{}", neighbor(other)?.id)));
            service.remove(key);
        }
    }
    for link in items(member(&service, "links")).iter().map(text) {
        let (other, alias) = link.split_once(':').unwrap_or((link, link));
        references.links.push(format!("{}:{alias}", neighbor(other)?.name));
    }
    for source in items(member(&service, "volumes_from")).iter().map(text) {
        let (other, mode) = source.split_at(source.find(':').unwrap_or(source.len()));
        let source = if other == "container" {
            mode.trim_start_matches(':').to_owned()
        } else {
            format!("{}{mode}", neighbor(other)?.id)
        };
        list_at(&mut references.host, "VolumesFrom").push(source.into());
    }
    for key in ["depends_on", "links", "networks", "ports", "scale", "volumes_from"] {
        service.remove(key);
    }
    if let Some(Value::Object(deploy)) = service.get_mut("deploy") {
        deploy.remove("replicas");
    }
    service.entry("network_mode").or_insert_with(|| json!("none"));
    project.services = [(name.to_owned(), service)].into();
    project.own_networks.clear();
    Ok(references)
}

/// Resolves a project's network keys to engine names. The names differ between adopted containers and those that
/// Postroad created, so this looks at the networks that the running containers actually use. A network that only a new
/// revision has is omitted, because there is nothing to reach on it yet.
async fn running_networks(
    client: &Client,
    project: &Project,
    keys: &[String],
    neighbors: &[Container],
) -> Result<Vec<String>, EngineError> {
    let containers = client.get("/containers/json?all=1").await?;
    let networks = client.get("/networks").await?;
    let is_neighbor = |container: &&Value| neighbors.iter().any(|neighbor| container["Id"] == neighbor.id.as_str());
    let is_joined = |network: &&Value| {
        let mut running = items(&containers).iter().filter(is_neighbor);
        running.any(|container| container["NetworkSettings"]["Networks"].get(text(&network["Name"])).is_some())
    };
    let is_shared = |network: &&Value| project.network_names.values().any(|name| network["Name"] == name.as_str());
    let named = |key: &String| {
        let mut own = items(&networks).iter().filter(is_joined).filter(|network| !is_shared(network));
        let own = own.find(|network| network["Labels"][COMPOSE_NETWORK] == key.as_str());
        own.map(|network| text(&network["Name"]).to_owned()).or_else(|| project.network_names.get(key).cloned())
    };
    let found: Vec<String> = keys.iter().filter_map(named).collect();
    if found.is_empty() && !keys.is_empty() {
        return Err(EngineError::refused(format!("the running project has none of the networks {}", some(keys))));
    }
    Ok(found)
}

/// Returns a container's networks, unless its `NetworkMode` is enough to join them.
fn extra_networks(template: &Value, is_podman: bool) -> Vec<String> {
    if is_podman {
        // Podman reports the mode `bridge` for every bridge network, but has no network with that name.
        return members(&template["NetworkSettings"]["Networks"]).map(|(name, _)| name.clone()).collect();
    }
    let all = template::networks(template);
    if all.len() > 1 { all } else { Vec::new() }
}

/// Builds the body of `POST /containers/create`. It includes only the first network, because API 1.41 accepts no more.
fn request(template: &Value, references: &ServiceReferences, network: Option<&str>, spec: &OneOffContainer) -> Value {
    let (mut config, mut host) = template::settings(template);
    let CommandRequest { words, has_input, terminal, .. } = &spec.request;
    // Remove the hostname too, because the engine's DNS would resolve that name to this container.
    for key in ["ExposedPorts", "Hostname", "MacAddress"] {
        config.remove(key);
    }
    config.extend(["AttachStdin", "OpenStdin", "StdinOnce"].map(|key| (key.to_owned(), json!(has_input))));
    config.insert("Tty".to_owned(), json!(terminal.is_some()));
    config.insert("Cmd".to_owned(), json!(words));
    config.insert("Healthcheck".to_owned(), json!({ "Test": ["NONE"] }));
    let variables = list_at(&mut config, "Env");
    let start = format!("{EPOCH_VARIABLE}=");
    variables.retain(|line| !text(line).starts_with(&start));
    variables.push(format!("{start}{}", spec.epoch.0).into());
    let labels = object_at(&mut config, "Labels");
    labels.extend([(COMPOSE_PROJECT, ""), (COMPOSE_RUN, "True")].map(|(key, value)| (key.to_owned(), json!(value))));
    // Traefik would find this container by the service's labels, and send it a share of the service's requests.
    labels.insert("traefik.enable".to_owned(), json!("false"));

    for key in ["PortBindings", "PublishAllPorts"] {
        host.remove(key);
    }
    // Replace `Z` with `z`. `Z` would relabel the files for this container only, and the replica could no longer open
    // them.
    for bind in host.get_mut("Binds").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some((paths, options)) = text(bind).rsplit_once(':') {
            *bind = json!(format!("{paths}:{}", options.replace('Z', "z")));
        }
    }
    // Disable logging, so that a database dump cannot fill the engine's disk or be sent to a log server.
    host.insert("LogConfig".to_owned(), json!({ "Type": "none" }));
    host.extend(references.host.clone());
    if references.host.contains_key("NetworkMode") {
        host.remove("ExtraHosts");
    }
    if let Some(network) = network {
        host.insert("NetworkMode".to_owned(), json!(network));
        let endpoints = json!({ "EndpointsConfig": { network: { "Links": references.links } } });
        config.insert("NetworkingConfig".to_owned(), endpoints);
    }
    config.insert("HostConfig".to_owned(), host.into());
    config.into()
}

/// Attaches to a created container and then starts it, so that no output is lost.
async fn run(client: &Client, id: &str, spec: &CommandRequest) -> Result<StartedCommand, EngineError> {
    let path = format!("/containers/{}", escaped(id));
    let (found, process) = oneshot::channel::<Control>();
    let exited = Box::pin(async move {
        if let Ok(control) = process.await {
            control.exit().await;
        }
    });
    let query = format!("stream=1&stdout=1&stderr=1&stdin={}&detachKeys={}", spec.has_input, escaped(DETACH_KEYS));
    let attaching = Request::post(format!("{path}/attach?{query}"));
    let (input, output) = attach(client, attaching, spec, exited).await?;
    client.post(&format!("{path}/start"), &Value::Null).await?;
    let pid = client.get(&format!("{path}/json")).await?["State"]["Pid"].as_i64();
    let pid = pid.and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 1).and_then(Pid::from_raw);
    let control = Control { client: client.clone(), id: id.to_owned(), pid };
    // The receiver is gone if the output has already ended.
    let _ = found.send(control.clone());
    if let Some(size) = spec.terminal {
        // Ignore errors, because the container may have exited.
        let _ = control.resize(size).await;
    }
    Ok(StartedCommand { input, output, control: Arc::new(control) })
}

#[derive(Clone)]
struct Control {
    client: Client,
    id: String,
    /// `None` if the process exited before it was inspected.
    pid: Option<Pid>,
}

impl Control {
    async fn exit(&self) {
        if let Some(pid) = self.pid {
            wait_for_process_exit(pid, &self.id).await;
        }
    }

    async fn status(&self) -> Result<i32, EngineError> {
        loop {
            let inspected = self.client.get(&format!("/containers/{}/json", escaped(&self.id))).await?;
            if let Some(code) = inspected["State"]["ExitCode"].as_i64()
                && inspected["State"]["Running"] != true
            {
                return Ok(i32::try_from(code).unwrap_or(-1));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Performs an action on the container. The error that the engine returns for a stopped container counts as
    /// success.
    fn post_action(&self, action: String) -> CommandFuture<()> {
        let client = self.client.clone();
        let path = format!("/containers/{}", escaped(&self.id));
        Box::pin(async move {
            let Err(error) = client.post(&format!("{path}/{action}"), &Value::Null).await else { return Ok(()) };
            match client.get(&format!("{path}/json")).await {
                Ok(inspected) if inspected["State"]["Running"] != true => Ok(()),
                Err(gone) if gone.kind == EngineErrorKind::Missing => Ok(()),
                _ => Err(error.message),
            }
        })
    }
}

impl CommandControl for Control {
    fn resize(&self, size: TerminalSize) -> CommandFuture<()> {
        self.post_action(format!("resize?h={}&w={}", size.rows, size.columns))
    }

    fn hang_up(&self) -> CommandFuture<()> {
        self.post_action("kill?signal=HUP".to_owned())
    }

    fn kill(&self) -> CommandFuture<()> {
        self.post_action("kill".to_owned())
    }

    fn ended(&self) -> CommandFuture<i32> {
        let this = self.clone();
        Box::pin(async move {
            this.exit().await;
            this.client.with_timeout(EXIT_NOTICED_MAX, this.status()).await.map_err(|error| match error.kind {
                EngineErrorKind::Missing => {
                    "its container was stopped with the replica and has been removed".to_owned()
                }
                _ => error.message,
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use postroad_actors::ports::engine::Gate;
    use postroad_cluster::workload::lease::Epoch;

    use super::*;

    fn project(services: &Value) -> Project {
        serde_json::from_value(json!({ "services": services, "own_networks": { "default": {} } })).unwrap()
    }

    fn neighbors() -> Vec<Container> {
        let container_for = |service: &str| Container {
            id: format!("id-{service}"),
            name: format!("shop-{service}-1"),
            service: service.to_owned(),
            ..Container::default()
        };
        vec![container_for("db"), container_for("vpn")]
    }

    #[test]
    fn service_references_resolve_to_running_containers() {
        let web = json!({
            "depends_on": { "db": {} }, "links": ["db:database"], "networks": { "default": { "aliases": ["www"] } },
            "ports": [{ "target": 80 }], "deploy": { "replicas": 3 }, "volumes_from": ["db:ro"], "user": "33",
        });
        let services = json!({ "web": web, "db": {}, "inner": { "network_mode": "service:vpn" } });
        let mut one = project(&services);
        let references = isolate(&mut one, "web", &neighbors()).unwrap();
        assert_eq!(json!(one.services), json!({ "web": { "deploy": {}, "network_mode": "none", "user": "33" } }));
        assert_eq!(
            (references.networks, references.links),
            (vec!["default".to_owned()], vec!["shop-db-1:database".to_owned()])
        );
        assert_eq!((json!(references.host), one.own_networks.len()), (json!({ "VolumesFrom": ["id-db:ro"] }), 0));

        let references = isolate(&mut project(&services), "inner", &neighbors()).unwrap();
        assert_eq!(json!(references.host), json!({ "NetworkMode": "container:id-vpn" }));
        for (name, running, expected) in [
            ("", neighbors(), "multiple services"),
            ("wbe", neighbors(), "no service wbe"),
            ("inner", Vec::new(), "needs the service vpn"),
        ] {
            let error = isolate(&mut project(&services), name, &running).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn one_off_inherits_mounts_and_fencing_but_not_ports_or_hostname() {
        let host = json!({
            "Mounts": [{ "Source": "uploads" }], "CgroupParent": "/postroad/a", "PortBindings": {},
            "Binds": ["/Z:/Z:rw,Z"],
        });
        let config = json!({
            "Hostname": "db", "Entrypoint": ["/init"], "Env": ["A=1", "POSTROAD_EPOCH=5"],
            "Labels": { "traefik.enable": "true" },
        });
        let request_for = CommandRequest { words: vec!["sh".to_owned()], has_input: true, ..CommandRequest::default() };
        let name = Epoch(5);
        let epoch = Epoch(99);
        let gate = Gate::default();
        let neighbors = Vec::new();
        let spec = OneOffContainer { name, epoch, gate, neighbors, request: request_for };
        let body = request(
            &json!({ "Config": config, "HostConfig": host }),
            &ServiceReferences::default(),
            Some("net"),
            &spec,
        );
        let expected = json!({
            "Mounts": [{ "Source": "uploads" }], "CgroupParent": "/postroad/a", "LogConfig": { "Type": "none" },
            "NetworkMode": "net", "Binds": ["/Z:/Z:rw,z"],
        });
        assert_eq!((&body["HostConfig"], body.get("Hostname")), (&expected, None));
        assert_eq!((&body["Entrypoint"], &body["Cmd"]), (&json!(["/init"]), &json!(["sh"])));
        assert_eq!((&body["Env"], &body["StdinOnce"]), (&json!(["A=1", "POSTROAD_EPOCH=99"]), &json!(true)));
        assert_eq!(body["Labels"]["traefik.enable"], "false");
    }
}
