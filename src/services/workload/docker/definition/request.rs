//! Builds the engine requests that create a single container, and detects settings that the engine ignored.

use postroad_actors::ports::engine::EngineError;
use postroad_cluster::workload::{container::ONLY_SERVICE, record::Limits};
use serde_json::{Value, json};

use super::{
    contents::{Bridge, Cloned, Object, is_set, list_at, member, members, object_at},
    setup::Setup,
};
use crate::workload::docker::{
    inspect::{items, text},
    mounts::request::add_to_container,
    names::{COMPOSE_PROJECT, COMPOSE_SERVICE, ONE_OFF, OWNER},
};

/// The CPU bandwidth period, in microseconds.
const CPU_PERIOD: u64 = 100_000;

/// Builds the body of `POST /containers/create`. It includes only the first network, because API 1.41 accepts no more.
pub(super) fn container(cloned: &Cloned, setup: &Setup<'_>, image_user: &str) -> Result<Value, EngineError> {
    let program = &setup.plan.program;
    let mut config = cloned.config.clone();
    let mut host = cloned.host.clone();
    let settings = &program.settings;
    let mut environment = cloned.environment.clone();
    environment.extend(setup.environment(ONLY_SERVICE)?.into_iter().map(|(name, value)| (name, Some(value))));
    let line =
        |(name, value): (String, Option<String>)| value.map_or_else(|| name.clone(), |value| format!("{name}={value}"));
    let user = match (&settings.user, &settings.group) {
        (user, None) => user.clone(),
        (user, Some(group)) => {
            let inherited = member(&config, "User").as_str().unwrap_or(image_user).split(':').next();
            let user = user.as_deref().or(inherited).filter(|user| !user.is_empty()).unwrap_or("0");
            Some(format!("{user}:{group}"))
        }
    };
    let own = [
        ("Image", json!(setup.image(ONLY_SERVICE)?)),
        ("Env", environment.into_iter().map(line).collect()),
        ("Cmd", json!(program.command)),
        ("User", json!(user)),
        ("WorkingDir", json!(settings.workdir)),
        ("StopSignal", json!(settings.stop_signal)),
    ];
    config.extend(own.into_iter().filter(|(_, value)| is_set(value)).map(|(key, value)| (key.to_owned(), value)));

    let network = text(member(&host, "NetworkMode"));
    let uts = text(member(&host, "UTSMode"));
    if let Some(host_name) = setup.stable_host_name(ONLY_SERVICE, network, uts) {
        config.entry("Hostname").or_insert_with(|| json!(host_name));
    }

    let labels = object_at(&mut config, "Labels");
    // Clear the Compose labels. An image that Compose built has a project label, which the container would inherit.
    labels.extend([COMPOSE_PROJECT, COMPOSE_SERVICE, ONE_OFF].map(|key| (key.to_owned(), json!(""))));
    setup.add_labels(labels);
    if !setup.publishes() {
        host.remove("PortBindings");
        host.remove("PublishAllPorts");
    }
    for (port, _) in members(member(&host, "PortBindings")) {
        object_at(&mut config, "ExposedPorts").insert(port.clone(), json!({}));
    }

    limit(&mut host, program.limits);
    add_to_container(setup, &mut host);
    setup.add_hosts(&mut host, "ExtraHosts", text(member(&cloned.host, "NetworkMode")));
    host.insert("RestartPolicy".to_owned(), json!({ "Name": "no" }));
    if let Some(gate) = setup.gate {
        host.insert("CgroupParent".to_owned(), json!(gate.cgroup_parent));
        // Use `Mounts` instead of `Binds`. For `Binds`, the engine creates a missing source, so it would recreate the
        // gate directory and start the container after the keeper has closed the gate.
        let target = setup.gate_mount(ONLY_SERVICE);
        let mount = json!({ "Type": "bind", "Source": gate.directory, "Target": target, "ReadOnly": true });
        list_at(&mut host, "Mounts").push(mount);
    }
    if let Some((network, aliases)) = cloned.endpoints.first() {
        host.insert("NetworkMode".to_owned(), json!(network));
        if !aliases.is_empty() {
            let endpoints = json!({ "EndpointsConfig": { network: endpoint(cloned, setup, network, aliases) } });
            config.insert("NetworkingConfig".to_owned(), endpoints);
        }
    }
    config.insert("HostConfig".to_owned(), host.into());
    Ok(config.into())
}

/// Builds a network endpoint. A static address is kept only by the clone that replaces the adopted container on its own
/// host, so that two containers never have the same address.
pub(super) fn endpoint(cloned: &Cloned, setup: &Setup<'_>, network: &str, aliases: &[String]) -> Value {
    match cloned.addresses.get(network) {
        Some(address) if setup.plan.has_original && setup.publishes() => {
            json!({ "Aliases": aliases, "IPAMConfig": address })
        }
        _ => json!({ "Aliases": aliases }),
    }
}

/// Applies the workload's limits, which override those in the definition.
fn limit(host: &mut Object, limits: Limits) {
    if let Some(bytes) = limits.memory_bytes {
        // `MemorySwap` is memory plus swap, so setting both keeps the replica from swapping at its limit.
        host.extend(["Memory", "MemorySwap"].map(|key| (key.to_owned(), json!(bytes))));
    }
    if let Some(percent) = limits.cpu_percent {
        // The engine rejects a quota in combination with `NanoCpus`, and rejects `NanoCpus` above the host's core
        // count.
        host.remove("NanoCpus");
        host.insert("CpuPeriod".to_owned(), json!(CPU_PERIOD));
        host.insert("CpuQuota".to_owned(), json!(u64::from(percent) * CPU_PERIOD / 100));
    }
    if let Some(tasks) = limits.tasks {
        host.insert("PidsLimit".to_owned(), json!(tasks));
    }
}

/// Builds the body of `POST /networks/create`. The network is not labeled as part of a replica, because other workloads
/// may share it later.
pub(super) fn network(name: &str, bridge: &Bridge, setup: &Setup<'_>) -> Value {
    json!({
        "Name": name,
        "CheckDuplicate": true,
        "Driver": "bridge",
        "Internal": bridge.is_internal,
        "EnableIPv6": bridge.has_ipv6,
        "Options": bridge.options,
        "IPAM": { "Driver": "default", "Config": bridge.ranges },
        "Labels": { OWNER: setup.labels.get(OWNER) },
    })
}

/// Returns the requested settings that are missing from the created container. This detects an engine that is too old,
/// because an engine silently ignores settings that it does not know.
pub(super) fn ignored(request: &Value, created: &Value) -> Vec<String> {
    let parts = [
        (&request["HostConfig"], &created["HostConfig"]),
        (&request["Healthcheck"], &created["Config"]["Healthcheck"]),
    ];
    let mounts = items(&request["HostConfig"]["Mounts"]).iter().zip(items(&created["HostConfig"]["Mounts"]));
    let options = mounts.map(|(requested, actual)| (&requested["TmpfsOptions"], &actual["TmpfsOptions"]));
    let mut missing = Vec::new();
    for (requested, actual) in parts.into_iter().chain(options) {
        let is_missing = |(key, value): &(&String, &Value)| is_set(value) && actual.get(key.as_str()).is_none();
        missing.extend(members(requested).filter(is_missing).map(|(key, _)| key.clone()));
    }
    missing
}
