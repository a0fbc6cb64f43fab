//! Extracts the settings that the operator chose for a running container. The containers that later replace it (its
//! clones) are created with these settings.
//!
//! The engine reports those settings merged with the defaults of the image and the engine, so the defaults have to be
//! filtered out. If a default were stored, it would stay in effect after an image update, or be wrong on another
//! engine.

use postroad_core::collect::{Collect, StableSort};
use serde_json::{Value, json};

use super::contents::{Bridge, Cloned, Object, is_set, member, members, variables};
use crate::workload::docker::{
    inspect::{SHORT_ID, items, text},
    obstacles::stored::CONFIG_KEYS,
    template::normalize_ulimits,
};

/// The `HostConfig` keys that are not copied to a clone. Each is either set separately for each replica, or mattered
/// only to the command that created the adopted container.
const REPLACED: [&str; 9] = [
    "AutoRemove",
    "Binds",
    "CgroupParent",
    "ConsoleSize",
    "ContainerIDFile",
    "Isolation",
    "RestartPolicy",
    "VolumeDriver",
    "VolumesFrom",
];

/// The `HostConfig` keys whose default is null, so that zero, false or an empty list is an explicit setting.
const NULLABLE: [&str; 4] = ["Init", "MaskedPaths", "MemorySwappiness", "ReadonlyPaths"];

const SHARED_MEMORY_DEFAULT: u64 = 64 << 20;
const PODMANS_SHARED_MEMORY: u64 = 65_536_000;

/// What the engine reports about a running container.
pub(super) struct Inspected {
    pub(super) container: Value,
    /// The `Config` of the container's image.
    pub(super) image: Value,
    /// The container's networks, excluding the engine's built-in networks.
    pub(super) networks: Vec<Value>,
    /// The engine's `/info`.
    pub(super) engine: Value,
    pub(super) is_podman: bool,
    /// Whether the engine cannot change the container's restart policy.
    pub(super) has_fixed_restart_policy: bool,
}

/// Returns whether this is a built-in network. Containers have no aliases on those.
pub(super) fn is_builtin(network: &str) -> bool {
    ["bridge", "default", "host", "none", "podman"].contains(&network)
}

impl Inspected {
    pub(super) fn name(&self) -> &str {
        text(&self.container["Name"]).trim_start_matches('/')
    }

    fn short_id(&self) -> &str {
        text(&self.container["Id"]).get(..SHORT_ID).unwrap_or_default()
    }

    pub(super) fn cloned(&self) -> Cloned {
        let mut environment = variables(&self.container["Config"]["Env"]);
        let defaults = variables(&self.image["Env"]);
        environment.retain(|name, value| defaults.get(name) != Some(&*value));
        let networks = self.networks.iter().map(|network| (text(&network["Name"]).to_owned(), bridge(network)));
        let config = self.config();
        let host = self.host();
        let endpoints = self.endpoints();
        let addresses = members(&self.container["NetworkSettings"]["Networks"])
            .filter(|(_, endpoint)| members(&endpoint["IPAMConfig"]).any(|(_, address)| is_set(address)))
            .map(|(network, endpoint)| (network.clone(), endpoint["IPAMConfig"].clone()));
        let networks = networks.collect_map();
        let addresses = addresses.collect();
        let mut cloned = Cloned { config, environment, host, endpoints, networks, addresses, ..Cloned::default() };
        if self.is_podman {
            self.undo_podman(&mut cloned);
        }
        cloned
    }

    /// Normalizes Podman's output. Podman reports its defaults as settings, and reports ulimits under names that no
    /// engine accepts.
    fn undo_podman(&self, cloned: &mut Cloned) {
        let added =
            [("HOSTNAME", text(&self.container["Config"]["Hostname"])), ("TERM", "xterm"), ("container", "podman")];
        cloned
            .environment
            .retain(|name, value| !added.contains(&(name.as_str(), value.as_deref().unwrap_or_default())));
        for (key, default) in [("StopSignal", "15"), ("WorkingDir", "/")] {
            if *member(&cloned.config, key) == default && !is_set(&self.image[key]) {
                cloned.config.remove(key);
            }
        }
        for (key, default) in [("MemorySwappiness", 0), ("ShmSize", PODMANS_SHARED_MEMORY)] {
            if *member(&cloned.host, key) == default {
                cloned.host.remove(key);
            }
        }
        normalize_ulimits(&mut cloned.host);
    }

    fn config(&self) -> Object {
        let config = &self.container["Config"];
        let host = &self.container["HostConfig"];
        let mut kept = Object::new();
        for key in CONFIG_KEYS {
            let value = &config[key];
            let default = &self.image[key];
            let own = if value.is_object() {
                let is_own = |(name, value): &(&String, &Value)| {
                    default[name.as_str()] != **value
                        && !name.starts_with("com.docker.compose.")
                        && !name.starts_with("postroad.")
                };
                members(value).filter(is_own).map(|(name, value)| (name.clone(), value.clone())).collect()
            } else if value == default {
                Value::Null
            } else {
                value.clone()
            };
            if is_set(&own) {
                kept.insert(key.to_owned(), own);
            }
        }
        // The container cleared its image's entrypoint. If the key were omitted, the engine would use that entrypoint
        // again, so clear it explicitly with a list of one empty string.
        if is_set(&self.image["Entrypoint"]) && !is_set(&config["Entrypoint"]) {
            kept.insert("Entrypoint".to_owned(), json!([""]));
        }
        // Keep the command even if it equals the image's, because a container that overrides the entrypoint does not
        // inherit the image's command.
        if kept.contains_key("Entrypoint") && is_set(&config["Cmd"]) {
            kept.insert("Cmd".to_owned(), config["Cmd"].clone());
        }
        let uses_host_namespace = [&host["NetworkMode"], &host["UTSMode"]].iter().any(|mode| **mode == "host");
        if config["Hostname"] == self.short_id() || uses_host_namespace && config["Hostname"] == self.engine["Name"] {
            kept.remove("Hostname");
        }
        kept
    }

    fn host(&self) -> Object {
        let is_default = |key: &str, value: &Value| match key {
            // The command line can only clear these lists, so a non-empty list is the engine's default. It is not
            // stored, because each engine release adds paths to it.
            "MaskedPaths" | "ReadonlyPaths" => is_set(value),
            "CgroupnsMode" => *value == if self.engine["CgroupVersion"] == "2" { "private" } else { "host" },
            "LogConfig" => value["Type"] == self.engine["LoggingDriver"] && !is_set(&value["Config"]),
            "Runtime" => *value == self.engine["DefaultRuntime"] || *value == "oci",
            "ShmSize" => *value == SHARED_MEMORY_DEFAULT,
            "IpcMode" | "PidMode" | "UTSMode" => *value == "private" || *value == "shareable",
            "NetworkMode" => *value != "host" && *value != "none",
            _ => REPLACED.contains(&key),
        };
        let is_kept = |(key, value): &(&String, &Value)| {
            (is_set(value) || NULLABLE.contains(&key.as_str()) && !value.is_null()) && !is_default(key, value)
        };
        let mut host = self.container["HostConfig"].clone();
        if let Some(Value::Array(mounts)) = host.get_mut("Mounts") {
            mounts.retain(|mount| !["bind", "volume"].contains(&text(&mount["Type"])));
        }
        members(&host).filter(is_kept).map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    fn endpoints(&self) -> Vec<(String, Vec<String>)> {
        let mut endpoints = Vec::new();
        for (network, endpoint) in members(&self.container["NetworkSettings"]["Networks"]) {
            if !is_builtin(network) {
                // Add the adopted container's name as an alias. A clone has a different name, but other containers
                // still use the old name to reach it.
                let aliases = items(&endpoint["Aliases"]).iter().map(text).chain([self.name()]);
                let mut aliases: Vec<String> =
                    aliases.filter(|alias| *alias != self.short_id()).map(str::to_owned).collect();
                aliases.stable_sort();
                aliases.dedup();
                endpoints.push((network.clone(), aliases));
            } else if network != "host" && network != "none" {
                endpoints.push(("bridge".to_owned(), Vec::new()));
            }
        }
        let mode = text(&self.container["HostConfig"]["NetworkMode"]);
        let first = if is_builtin(mode) { "bridge" } else { mode };
        endpoints.stable_sort_by_key(|(network, _)| network != first);
        endpoints
    }
}

/// Returns the settings of a bridge network, from which another host can recreate it with a subnet that is free there.
/// Returns `None` for other drivers, because they depend on the host's hardware.
fn bridge(network: &Value) -> Option<Bridge> {
    (network["Driver"] == "bridge").then(|| Bridge {
        is_internal: network["Internal"] == true,
        has_ipv6: network["EnableIPv6"] == true,
        options: network["Options"].as_object().cloned().unwrap_or_default(),
        ranges: Vec::new(),
    })
}
