//! Validates a stored definition. The host that described the adopted containers may be compromised, so the definition
//! is validated again by the command that stores it and by every host that runs it.

use std::collections::BTreeSet;

use postroad_actors::ports::original::Description;
use postroad_cluster::{
    printable::{cleaned, some},
    workload::container::mount::HostUse,
};
use postroad_core::collect::Collect as _;
use serde_json::Value;

use super::{
    SENTENCE_CHARS_MAX,
    container::MODES,
    keys::{is_among, is_plain},
    lines::Lines,
    service::{self, KEPT},
};
use crate::workload::docker::{
    definition::contents::{Cloned, Contents, Object, Project, is_set, member, members},
    inspect::{items, text},
};

/// The `Config` keys that a clone keeps. They go at the top level of the create request, alongside `HostConfig`.
pub(crate) const CONFIG_KEYS: [&str; 14] = [
    "Cmd",
    "Domainname",
    "Entrypoint",
    "ExposedPorts",
    "Healthcheck",
    "Hostname",
    "Labels",
    "NetworkDisabled",
    "OpenStdin",
    "StopSignal",
    "StopTimeout",
    "Tty",
    "User",
    "WorkingDir",
];

/// The `HostConfig` keys that a clone must not have.
const FORBIDDEN: &str = "AutoRemove Binds CgroupParent Links RestartPolicy VolumesFrom";

/// The `HostConfig` keys that the create request for a replica sets or removes.
const REWRITTEN: &str = "CpuPeriod CpuQuota ExtraHosts Memory MemorySwap Mounts PidsLimit PortBindings PublishAllPorts";

/// The settings that give a container access to its host, as pairs of engine name and Compose name.
const PRIVILEGES: [(&str, &str); 19] = [
    ("Privileged", "privileged"),
    ("CapAdd", "cap_add"),
    ("Capabilities", ""),
    ("SecurityOpt", "security_opt"),
    ("MaskedPaths", ""),
    ("ReadonlyPaths", ""),
    ("Runtime", "runtime"),
    ("Annotations", "annotations"),
    ("NetworkMode", "network_mode"),
    ("IpcMode", "ipc"),
    ("PidMode", "pid"),
    ("UTSMode", "uts"),
    ("UsernsMode", "userns_mode"),
    ("CgroupnsMode", "cgroup"),
    ("Devices", "devices"),
    ("DeviceCgroupRules", "device_cgroup_rules"),
    ("DeviceRequests", "gpus"),
    ("Sysctls", "sysctls"),
    ("LogConfig", "logging"),
];

/// Returns a definition's privileges, or the reason why every host would reject it.
pub(crate) fn validate(contents: &Contents) -> Result<Vec<String>, String> {
    let judged = match contents {
        Contents::Container(cloned) => container(cloned),
        Contents::Project(contents) => project(contents),
    };
    let shown = |sentence: &str| cleaned(sentence, SENTENCE_CHARS_MAX);
    let privileges = judged
        .map_err(|part| shown(&format!("the container definition has {part}, which is not allowed for replicas")))?;
    Ok(privileges.iter().map(|sentence| shown(sentence)).collect())
}

/// The part of a definition that replicas may not use.
#[derive(Debug, thiserror::Error)]
enum Forbidden {
    #[error("{0}")]
    ContainerKey(String),
    #[error("the network {0}")]
    Network(String),
    #[error("services.{service}.{key}")]
    ServiceKey { service: String, key: String },
    #[error("an unsupported setting ({0})")]
    UnsupportedSetting(String),
    #[error("networks.{0}")]
    ProjectNetwork(String),
}

fn container(cloned: &Cloned) -> Result<Vec<String>, Forbidden> {
    if let Some(key) = cloned.config.keys().find(|key| !CONFIG_KEYS.contains(&key.as_str())) {
        return Err(Forbidden::ContainerKey(key.clone()));
    }
    let flagged = MODES.into_iter().chain(PRIVILEGES).map(|(key, _)| key);
    let watched: Vec<&str> = flagged.chain(FORBIDDEN.split(' ')).chain(REWRITTEN.split(' ')).collect();
    let is_memory = |mount: &Value| {
        mount["Type"] == "tmpfs"
            && members(mount).all(|(key, _)| ["ReadOnly", "Target", "TmpfsOptions", "Type"].contains(&key.as_str()))
    };
    for (key, value) in &cloned.host {
        // Reject other spellings of the checked keys, which would bypass the checks. The engine matches keys
        // case-insensitively, and folds some non-ASCII letters to ASCII.
        let is_disguised = !key.is_ascii() || watched.iter().any(|name| name.eq_ignore_ascii_case(key) && *name != key);
        if is_disguised
            || is_among(FORBIDDEN, key)
            || text(value).starts_with("container:")
            || key == "Mounts" && !items(value).iter().all(is_memory)
        {
            return Err(Forbidden::ContainerKey(key.clone()));
        }
    }
    let mut networks = cloned.endpoints.iter().map(|(network, _)| network);
    if let Some(network) = networks.find(|network| *network == "host" || network.contains(':')) {
        return Err(Forbidden::Network(network.clone()));
    }
    Ok(privileges("the container", &cloned.host, &PRIVILEGES.map(|(key, _)| key)))
}

fn project(project: &Project) -> Result<Vec<String>, Forbidden> {
    let mut all = Vec::new();
    for (name, service) in &project.services {
        let mut found = Description::default();
        service::validate(&mut found, &Lines::default(), name, service);
        // Reject Compose's short forms. The checks only understand the canonical form, so a short form would bypass
        // them.
        let is_short = |key: &str, value: &Value| match key {
            // All other mounts belong in the workload's record.
            "volumes" => value.as_array().is_none_or(|all| all.iter().any(|volume| volume["type"] != "tmpfs")),
            "deploy" => !value.is_object(),
            _ => false,
        };
        if let Some((key, _)) = service.iter().find(|(key, value)| !is_among(KEPT, key) || is_short(key, value)) {
            return Err(Forbidden::ServiceKey { service: name.clone(), key: key.clone() });
        }
        if let Some(obstacle) = found.obstacles.first() {
            return Err(Forbidden::UnsupportedSetting(obstacle.message.clone()));
        }
        all.extend(privileges(&format!("the service {name}"), service, &PRIVILEGES.map(|(_, key)| key)));
        all.extend(reserves_devices(service).then(|| format!("the service {name} uses host devices")));
    }
    if let Some((key, _)) = project.own_networks.iter().find(|(_, network)| !is_plain(network)) {
        return Err(Forbidden::ProjectNetwork(key.clone()));
    }
    if project.network_names.values().any(|name| name == "host") {
        all.push("the project uses the host's network".to_owned());
    }
    Ok(all)
}

fn reserves_devices(service: &Object) -> bool {
    is_set(&member(service, "deploy")["resources"]["reservations"]["devices"])
}

/// Returns the host resources that a definition's containers use, other than mounts.
pub(crate) fn host_uses(contents: &Contents) -> BTreeSet<HostUse> {
    let uses_in = |settings: &Object, devices: &str, pids: &str| {
        let has = |key: &str| is_set(member(settings, key));
        let uses = [
            (HostUse::Devices, devices.split(' ').any(has) || reserves_devices(settings)),
            (HostUse::Pids, has(pids)),
            (HostUse::Ports, has("ports")),
        ];
        uses.into_iter().filter_map(|(used, is_used)| is_used.then_some(used))
    };
    match contents {
        Contents::Container(cloned) => {
            uses_in(&cloned.host, "Devices DeviceCgroupRules DeviceRequests", "PidMode").collect_set()
        }
        Contents::Project(project) => project
            .services
            .values()
            .flat_map(|service| uses_in(service, "devices device_cgroup_rules gpus", "pid"))
            .collect_set(),
    }
}

fn privileges(subject: &str, settings: &Object, keys: &[&str]) -> Vec<String> {
    let sentence = |(key, (name, _)): (&str, (&str, &str))| {
        let value = member(settings, key);
        let listed = || items(value).iter().map(|item| cleaned(text(item), 40)).collect::<Vec<_>>().join(", ");
        let driver = value["Type"].as_str().or_else(|| value["driver"].as_str()).unwrap_or_default();
        let what = match name {
            "MaskedPaths" | "ReadonlyPaths" if !value.is_null() => {
                "can access protected kernel files in /proc".to_owned()
            }
            _ if !is_set(value) => return None,
            "Privileged" => "is privileged, which is equivalent to root on its host".to_owned(),
            "CapAdd" | "Capabilities" => format!("has the capabilities {}", listed()),
            "SecurityOpt" => format!("has the security options {}", listed()),
            "Runtime" => format!("uses the runtime {}", text(value)),
            "Devices" => {
                let path = |device: &Value| {
                    cleaned(text(device.get("PathOnHost").or_else(|| device.get("source")).unwrap_or(device)), 80)
                };
                format!("uses the devices {}", items(value).iter().map(path).collect::<Vec<_>>().join(", "))
            }
            "DeviceCgroupRules" | "DeviceRequests" => "uses host devices".to_owned(),
            "Annotations" => "passes annotations to its runtime".to_owned(),
            "Sysctls" => format!("sets kernel parameters: {}", some(members(value).map(|(name, _)| name))),
            "LogConfig" if !["", "json-file", "local", "none"].contains(&driver) => {
                format!("sends its output to the log driver {driver}")
            }
            _ if *value == "host" => format!("shares a namespace with its host: {key} is host"),
            _ => return None,
        };
        Some(format!("{subject} {what}"))
    };
    let mut sentences: Vec<String> = keys.iter().copied().zip(PRIVILEGES).filter_map(sentence).collect();
    sentences.dedup();
    sentences
}
