//! Converts a project from Compose's canonical form into a self-contained definition, which needs no files from the
//! original host.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::MetadataExt as _,
    path::Path,
};

use data_encoding::BASE64;
use postroad_actors::ports::original::{Description, UsedImage};
use postroad_api::types::overlap::START_FIRST;
use postroad_cluster::workload::{container::is_engine_name, limits::SERVICES_MAX};
use postroad_core::collect::Collect;
use postroad_host::input::read_bytes;
use serde_json::{Value, json};

use crate::workload::docker::{
    definition::contents::{
        Bridge, Object, PLAIN_BYTES_MAX, Project, ProjectFile, is_set, list_at, member, members, object_at,
    },
    inspect::{items, text},
    mounts::described,
    names::{ONE_OFF, RESTART},
    obstacles::{
        COMPOSE_INVALID, COMPOSE_UNSUPPORTED, Findings as _, NETWORK, STOP_SECONDS_DEFAULT, TOO_LARGE,
        keys::{self, is_among, is_plain},
        lines::Lines,
        service::{self, KEPT},
    },
};

/// The `depends_on` condition that waits for a service to exit.
pub(super) const COMPLETED: &str = "service_completed_successfully";

/// The mode that Compose gives a secret or config that does not come from a file.
const MODE_DEFAULT: u32 = 0o444;

/// Converts a model into a project. `variables` holds the environment values that its secrets and configs use.
pub(super) fn read(found: &mut Description, model: &Value, lines: &Lines, variables: &Value) -> Project {
    let mut project = Project::default();
    keys::validate(found, model);
    let container_name =
        |(name, service): (&String, &Value)| Some((name.clone(), service["container_name"].as_str()?.to_owned()));
    project.origin.container_names = Some(members(&model["services"]).filter_map(container_name).collect_map());
    for (name, service) in members(&model["services"]) {
        let Some(settings) = service.as_object() else { continue };
        if !is_engine_name(name) {
            found.add_obstacle(COMPOSE_UNSUPPORTED, format!("{name:?} is not a valid service name"), "Rename it");
        }
        service::validate(found, lines, name, settings);
        described::add_service_mounts(found, model, name);
        found.mounted.scaled.extend((scale(service) > 1).then(|| name.clone()));
        // A service without `image` gets a local name for its built image, which must not be pulled from a registry.
        let pulls = if service["image"].is_null() { Some(false) } else { service::pulls(settings) };
        found.pulls.extend(pulls.map(|pulls| (name.clone(), pulls)));
        let reference =
            service["image"].as_str().map_or_else(|| format!("{}-{name}", text(&model["name"])), Into::into);
        found.images.insert(name.clone(), UsedImage { reference, id: None });
        let mut stored = kept(settings, is_one_off(model, name));
        // Drop dependencies on services that are not in the model. Compose keeps an optional dependency on a service in
        // a disabled profile, but would reject that dependency in the stored definition, which omits the service.
        if let Some(Value::Object(needs)) = stored.get_mut("depends_on") {
            needs.retain(|other, _| model["services"].get(other).is_some());
        }
        project.services.insert(name.clone(), stored);
        for (kind, directory) in [("secrets", "/run/secrets"), ("configs", "/")] {
            for used in items(&service[kind]) {
                let source = text(&used["source"]);
                match file(used, &model[kind][source], variables) {
                    Ok(file) => {
                        let target = Path::new(directory).join(used["target"].as_str().unwrap_or(source));
                        project.files.push(ProjectFile {
                            service: name.clone(),
                            target: target.display().to_string(),
                            ..file
                        });
                    }
                    Err(reason) => {
                        let message = format!("{kind}.{source} has no value for the service {name}: {reason}");
                        let place = lines.place(name, kind);
                        let hint = if Path::new(text(&model[kind][source]["file"])).is_dir() {
                            format!(
                                "Remove it from {place}, and add the directory to volumes as a read-only bind mount"
                            )
                        } else {
                            format!("Correct {kind}.{source}, or remove it from {place}")
                        };
                        found.add_obstacle(COMPOSE_INVALID, message, hint);
                    }
                }
            }
        }
        for (key, _) in members(&service["networks"]) {
            add_network(found, &mut project, model, key);
        }
    }
    let services = || members(&model["services"]);
    if services().map(|(_, service)| scale(service).max(1)).fold(0, usize::saturating_add) > SERVICES_MAX {
        found.add_obstacle(
            TOO_LARGE,
            format!("the project has more than {SERVICES_MAX} containers"),
            "Split the project",
        );
    }
    if services().all(|(name, service)| scale(service) == 0 || is_one_off(model, name)) {
        let hint = "Add a service, or activate a profile in COMPOSE_PROFILES";
        found.add_obstacle(COMPOSE_INVALID, "the project has no long-running service", hint);
    }
    if services().any(|(_, service)| is_set(&service["depends_on"])) {
        found.stop_timeout_seconds = Some(longest_stop(model).try_into().unwrap_or(u32::MAX));
    }
    project
}

/// Returns the worst-case shutdown time in seconds, given that each service waits for its dependents to stop.
fn longest_stop(model: &Value) -> u64 {
    let mut chains: BTreeMap<&str, u64> = BTreeMap::new();
    // Each pass extends the dependency chains by at least one service. Compose rejects cycles, so one pass per service
    // is enough.
    for _ in members(&model["services"]).take(SERVICES_MAX) {
        for (name, service) in members(&model["services"]) {
            let own = service["stop_grace_period"].as_str().map_or(STOP_SECONDS_DEFAULT, service::seconds);
            let after = members(&service["depends_on"]).filter_map(|(other, _)| chains.get(other.as_str())).max();
            chains.insert(name, own.saturating_add(after.copied().unwrap_or(0)));
        }
    }
    chains.into_values().max().unwrap_or(0)
}

/// Returns a service's restart policy in the syntax of `docker update --restart`. As in Compose, the policy under
/// `deploy` takes precedence.
fn restart_policy(service: &Object) -> Option<String> {
    let policy = &member(service, "deploy")["restart_policy"];
    let (name, attempts) = match (text(&policy["condition"]), text(member(service, "restart"))) {
        ("", "") => return None,
        ("", plain) => plain.split_once(':').map_or((plain, None), |(name, count)| (name, count.parse().ok())),
        (condition, _) => (condition, policy["max_attempts"].as_u64()),
    };
    Some(match (name, attempts) {
        ("none" | "false", _) => "no".to_owned(),
        ("any", _) => "always".to_owned(),
        ("on-failure", Some(attempts @ 1..)) => format!("on-failure:{attempts}"),
        _ => name.to_owned(),
    })
}

/// Returns the number of containers in a service.
pub(super) fn scale(service: &Value) -> usize {
    service["scale"].as_u64().or_else(|| service["deploy"]["replicas"].as_u64()).unwrap_or(1) as usize
}

/// Returns whether a service is expected to exit, because it is labeled that way or another service waits for its exit.
pub(super) fn is_one_off(model: &Value, name: &str) -> bool {
    model["services"][name]["labels"][ONE_OFF] == "true"
        || members(&model["services"]).any(|(_, other)| other["depends_on"][name]["condition"] == COMPLETED)
}

/// `finished` lists the services that had exited successfully when the project was adopted. Labels them as one-off
/// services, which are expected to exit. A service is instead removed from the set if it is already classified, or if
/// its settings suggest a long-running server.
pub(super) fn keep_finished(model: &mut Value, finished: &mut BTreeSet<String>) {
    finished.retain(|name| {
        let Some(service) = model["services"][name].as_object() else { return false };
        let stays_exited =
            restart_policy(service).is_none_or(|policy| policy == "no" || policy.starts_with("on-failure"));
        // Exit status 0 alone does not identify a one-off, because a server that was stopped manually also exits with
        // 0.
        let is_server = is_set(member(service, "ports"))
            || members(&model["services"])
                .any(|(_, other)| other["depends_on"][name]["condition"] == "service_healthy");
        stays_exited && !is_server && member(service, "labels")[ONE_OFF].is_null() && !is_one_off(model, name)
    });
    for name in &*finished {
        model["services"][name]["labels"][ONE_OFF] = json!("true");
    }
}

fn kept(service: &Object, is_one_off: bool) -> Object {
    let mut kept = service.clone();
    kept.retain(|key, value| is_among(KEPT, key) && !value.is_null());
    if let Some(Value::Object(deploy)) = kept.get_mut("deploy") {
        let starts_first = member(deploy, "update_config")["order"] == START_FIRST;
        deploy.retain(|key, _| key == "replicas" || key == "resources");
        if starts_first {
            deploy.insert("update_config".to_owned(), json!({ "order": START_FIRST }));
        }
    }
    // Keep only tmpfs mounts. All other mounts are stored in the workload's record instead of the definition.
    if let Some(Value::Array(volumes)) = kept.get_mut("volumes") {
        volumes.retain(|volume| volume["type"] == "tmpfs");
    }
    kept.retain(|key, value| key != "volumes" || is_set(value));
    let labels = object_at(&mut kept, "labels");
    labels.remove(RESTART);
    labels.extend(restart_policy(service).map(|policy| (RESTART.to_owned(), json!(policy))));
    // Drop variables without a value, because Compose would fill them in from each host's own environment.
    object_at(&mut kept, "environment").retain(|_, value| !value.is_null());
    object_at(&mut kept, "labels").insert(ONE_OFF.to_owned(), json!(is_one_off.to_string()));
    if let Some(Value::Object(networks)) = kept.get_mut("networks") {
        for key in networks.keys().cloned().collect::<Vec<_>>() {
            let endpoint = object_at(networks, &key);
            endpoint.remove("mac_address");
            // Add `container_name` as a network alias. Other containers must be able to reach the service by that name,
            // even while the engine has assigned the name to another container.
            if let Some(name) = service.get("container_name") {
                list_at(endpoint, "aliases").push(name.clone());
            }
        }
    }
    kept
}

/// Reads a secret or config. The caller sets the service and target. A file keeps its owner and mode, as it does when
/// Compose mounts it.
fn file(used: &Value, source: &Value, variables: &Value) -> Result<ProjectFile, String> {
    let (content, user, group, mode) = if let Some(path) = source["file"].as_str() {
        let unreadable = |error| format!("could not read {path}: {error}");
        let about = fs::metadata(path).map_err(unreadable)?;
        if !about.is_file() {
            return Err(format!("{path} is not a regular file"));
        }
        let content = read_bytes(Path::new(path), PLAIN_BYTES_MAX as u64).map_err(unreadable)?;
        (content, about.uid(), about.gid(), about.mode())
    } else if let Some(name) = source["environment"].as_str() {
        let value = variables[name].as_str().ok_or_else(|| format!("the variable {name} is not set"))?;
        (value.into(), 0, 0, MODE_DEFAULT)
    } else if is_set(&source["external"]) {
        return Err("it is external, which only Swarm supports".to_owned());
    } else {
        (text(&source["content"]).into(), 0, 0, MODE_DEFAULT)
    };
    let number = |key: &str, radix: u32, default: u32| match &used[key] {
        Value::Null => Ok(default),
        Value::String(digits) => u32::from_str_radix(digits, radix).map_err(|_| format!("its {key} is not a number")),
        other => {
            other.as_u64().and_then(|number| number.try_into().ok()).ok_or_else(|| format!("its {key} is not a number"))
        }
    };
    Ok(ProjectFile {
        content: BASE64.encode(&content),
        user: number("uid", 10, user)?,
        group: number("gid", 10, group)?,
        mode: number("mode", 8, mode)? & 0o777,
        ..ProjectFile::default()
    })
}

/// Adds a network to the project. Each replica gets its own instance of a plain bridge network. A network with a fixed
/// name, subnet or interface can exist only once per host, so the replicas share it with each other and with the
/// adopted containers.
fn add_network(found: &mut Description, project: &mut Project, model: &Value, key: &str) {
    let network = &model["networks"][key];
    let name = text(&network["name"]);
    let mut own = network.as_object().cloned().unwrap_or_default();
    own.retain(|key, value| key != "name" && !key.starts_with("x-") && (is_set(value) || key == "enable_ipv4"));
    if name == format!("{}_{key}", text(&model["name"])) && is_plain(&own) {
        project.own_networks.insert(key.to_owned(), own);
        return;
    }
    let is_bridge = !is_set(&network["external"]) && ["", "bridge"].contains(&text(&network["driver"]));
    let range = |range: &Value| {
        let keys = [
            ("Subnet", "subnet"),
            ("Gateway", "gateway"),
            ("IPRange", "ip_range"),
            ("AuxiliaryAddresses", "aux_addresses"),
        ];
        keys.into_iter().filter_map(|(engines, key)| Some((engines, range.get(key)?.clone()))).collect::<Value>()
    };
    let bridge = is_bridge.then(|| Bridge {
        is_internal: network["internal"] == true,
        has_ipv6: network["enable_ipv6"] == true,
        options: network["driver_opts"].as_object().cloned().unwrap_or_default(),
        ranges: items(&network["ipam"]["config"]).iter().map(range).collect(),
    });
    if bridge.is_none() {
        let message = format!(
            "the network {name} must exist on each host, and its other containers will not move with the workload"
        );
        found.warn(NETWORK, message, format!("Create it on each host, for example with: docker network create {name}"));
    }
    project.network_names.insert(key.to_owned(), name.to_owned());
    project.networks.insert(name.to_owned(), bridge);
}
