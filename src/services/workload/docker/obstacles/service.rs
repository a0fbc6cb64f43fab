//! The findings about a service in Compose's canonical form. Each names the key to change.

use postroad_actors::ports::original::Description;
use postroad_cluster::printable::some;
use serde_json::Value;

use super::{
    COMPOSE_UNSUPPORTED, Findings as _, HAS_DEVICES, HAS_MOUNTS, HOST_PORTS, NEEDS_CONTAINER, SETTING_DROPPED,
    SHARED_PIDS, advice, lines::Lines,
};
use crate::workload::docker::{
    definition::contents::{Object, is_set, member},
    inspect::{items, text},
};

/// The keys that a definition keeps. They only shape a container. Any key that is listed nowhere is refused, because
/// Compose keeps gaining keys that run programs or read files on the host.
pub(crate) const KEPT: &str = "annotations blkio_config cap_add cap_drop cgroup command cpu_count cpu_percent \
    cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares cpus cpuset depends_on deploy dns dns_opt dns_search \
    domainname entrypoint environment expose extra_hosts group_add healthcheck hostname init ipc labels links logging \
    mem_limit mem_reservation mem_swappiness memswap_limit network_mode networks oom_kill_disable oom_score_adj \
    pids_limit ports privileged read_only runtime scale security_opt shm_size stdin_open stop_grace_period stop_signal \
    storage_opt sysctls tmpfs tty ulimits user userns_mode uts volumes working_dir";

/// The keys that Postroad takes care of, or that Compose has resolved, or that only concern Compose's own commands.
const REPLACED: &str = "attach build configs container_name develop env_file extends image isolation label_file \
    platform profiles pull_policy pull_refresh_after restart secrets";

pub(crate) fn is_among(keys: &str, key: &str) -> bool {
    keys.split(' ').any(|known| known == key)
}

pub(crate) fn judge(found: &mut Description, lines: &Lines, name: &str, service: &Object) {
    for (key, value) in service.iter().filter(|(_, value)| is_set(value)) {
        let remove = || format!("Remove {}", lines.place(name, key));
        match key.as_str() {
            "volumes" => {
                for volume in items(value).iter().filter(|volume| volume["type"] != "tmpfs") {
                    let (path, place) = (text(&volume["target"]), lines.place(name, key));
                    let message = format!("the service {name} keeps {path} on its host, and no data is copied");
                    let advice = if volume["type"] == "bind" && volume["read_only"] == true {
                        "List a fixed file under configs instead, or put it into the image"
                    } else {
                        advice::DATA
                    };
                    found.refuse(HAS_MOUNTS, message, format!("Remove {path} from {place}. {advice}"));
                }
            }
            "volumes_from" => {
                found.refuse(HAS_MOUNTS, format!("the service {name} uses another container's volumes"), remove());
            }
            "use_api_socket" => {
                found.refuse(HAS_MOUNTS, format!("the service {name} mounts the engine's socket"), remove());
            }
            "devices" | "device_cgroup_rules" | "gpus" => {
                found.refuse(HAS_DEVICES, format!("the service {name} uses a device of its host"), remove());
            }
            "deploy" if is_set(&value["resources"]["reservations"]["devices"]) => {
                let hint = format!("Remove resources.reservations.devices from {}", lines.place(name, key));
                found.refuse(HAS_DEVICES, format!("the service {name} uses a device of its host"), hint);
            }
            "pid" => {
                let message = format!("the service {name} shares its PID namespace, so its processes can outlive it");
                found.refuse(SHARED_PIDS, message, remove());
            }
            "external_links" | "network_mode" | "ipc" | "uts" if names_container(value) => {
                let message = format!("the service {name} needs a container outside the project, which would not move");
                found.refuse(NEEDS_CONTAINER, message, format!("{}. {}", remove(), advice::LINK));
            }
            "ports" => {
                let ports = some(items(value).iter().map(|port| port["target"].to_string()));
                let message = format!(
                    "{} publishes ports ({ports}), which replicas do only on the host of an adopted project",
                    lines.place(name, key)
                );
                found.warn(HOST_PORTS, message, advice::PORTS);
            }
            "stop_grace_period" => found.stops_within(&format!("the service {name}"), seconds(text(value))),
            "cgroup_parent" | "mac_address" | "pre_stop" => {
                let message = format!("replicas do not follow {}", lines.place(name, key));
                found.warn(SETTING_DROPPED, message, "Make sure that the service can do without it");
            }
            _ if is_among(KEPT, key) || is_among(REPLACED, key) || key.starts_with("x-") => {}
            _ => {
                let message = format!("the service {name} has {key}, which Postroad does not support");
                let hint = format!("{}. A step before a start can be a service that others wait for", remove());
                found.refuse(COMPOSE_UNSUPPORTED, message, if key.ends_with("_start") { hint } else { remove() });
            }
        }
    }
    if member(service, "network_mode") == "host" {
        found.on_host_network.insert(name.to_owned());
    }
}

fn names_container(value: &Value) -> bool {
    value.is_array() || text(value).starts_with("container:")
}

/// The whole seconds of a duration as Go writes it, such as `1h2m3.5s` or `500ms`.
fn seconds(duration: &str) -> u64 {
    let (mut total, mut rest) = (0_u64, duration);
    for (unit, factor) in [('h', 3_600), ('m', 60), ('s', 1)] {
        if let Some((number, after)) = rest.split_once(unit).filter(|(_, after)| !after.starts_with('s')) {
            total = total.saturating_add((number.parse::<f64>().unwrap_or_default() * f64::from(factor)) as u64);
            rest = after;
        }
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_go_writes_them() {
        assert_eq!(["1h2m3.5s", "1m30s", "45s", "500ms", "20µs", ""].map(seconds), [3_723, 90, 45, 0, 0, 0]);
    }
}
