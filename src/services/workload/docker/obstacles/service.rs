//! Checks a service in Compose's canonical form for obstacles and warnings. Each finding names the key to change.

use std::time::Duration;

use postroad_actors::ports::original::Description;
use postroad_cluster::printable::some;
use serde_json::Value;

use super::{
    COMPOSE_UNSUPPORTED, Findings as _, HAS_MOUNTS, HOST_PORTS, NEEDS_CONTAINER, SETTING_DROPPED, advice,
    keys::{is_among, unknown_keys},
    lines::Lines,
};
use crate::workload::docker::{
    definition::contents::{Object, is_set, member, members},
    inspect::{items, text},
};

/// The keys that are stored in a definition. They only configure the container. A key that is in neither this list nor
/// the next is rejected, because Compose keeps adding keys that run programs or read files on the host.
pub(crate) const KEPT: &str = "annotations blkio_config cap_add cap_drop cgroup command cpu_count cpu_percent \
    cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares cpus cpuset depends_on deploy device_cgroup_rules \
    devices dns dns_opt dns_search domainname entrypoint environment expose extra_hosts gpus group_add healthcheck \
    hostname init ipc labels links logging mem_limit mem_reservation mem_swappiness memswap_limit network_mode \
    networks oom_kill_disable oom_score_adj pid pids_limit ports privileged read_only runtime scale security_opt \
    shm_size stdin_open stop_grace_period stop_signal storage_opt sysctls tmpfs tty ulimits user userns_mode uts \
    volumes working_dir";

/// The keys that Postroad handles itself, that Compose has already resolved, or that only affect Compose's own
/// commands.
const REPLACED: &str = "attach build configs container_name develop env_file extends image isolation label_file \
    profiles pull_policy pull_refresh_after restart secrets volumes_from";

/// The `deploy` keys that only Swarm uses, except for `update_config.order`.
const SWARM_KEYS: &str = "endpoint_mode labels mode placement rollback_config update_config";

pub(crate) fn validate(found: &mut Description, lines: &Lines, name: &str, service: &Object) {
    for (key, value) in service.iter().filter(|(_, value)| is_set(value)) {
        let remove = || format!("Remove {}", lines.place(name, key));
        match key.as_str() {
            "volumes" => {
                for volume in items(value) {
                    check_volume(found, &lines.place(name, key), volume);
                }
            }
            "use_api_socket" => {
                let message = format!(
                    "the service {name} sets use_api_socket, which gives it the engine's socket and your registry \
                     credentials"
                );
                found.add_obstacle(HAS_MOUNTS, message, format!("{}, and mount the socket under volumes", remove()));
            }
            "volumes_from" if items(value).iter().any(names_container) => {
                let message = format!("the service {name} uses the volumes of a container outside the project");
                found.add_obstacle(
                    NEEDS_CONTAINER,
                    message,
                    format!("{}, and mount them as external volumes", remove()),
                );
            }
            "deploy" => {
                for setting in unknown_keys(value, "replicas resources restart_policy") {
                    let place = format!("{setting} in {}", lines.place(name, key));
                    if !is_among(SWARM_KEYS, setting) {
                        let message =
                            format!("the service {name} uses deploy.{setting}, which Postroad does not support");
                        found.add_obstacle(COMPOSE_UNSUPPORTED, message, format!("Remove {place}"));
                    } else if setting == "update_config" && value[setting]["order"].is_string() {
                        if unknown_keys(&value[setting], "order").next().is_some() {
                            let hint = "Use the workload's own flags to set an update's trial period and when it fails";
                            found.warn(SETTING_DROPPED, format!("replicas use only the order of {place}"), hint);
                        }
                    } else if value[setting] != "replicated" {
                        let hint = "Only Swarm uses it. Use the workload's own flags to control placement and updates";
                        found.warn(SETTING_DROPPED, format!("replicas ignore {place}"), hint);
                    }
                }
            }
            "networks" if members(value).any(|(_, endpoint)| is_set(&endpoint["mac_address"])) => {
                let message = format!("replicas ignore mac_address in {}", lines.place(name, key));
                found.warn(SETTING_DROPPED, message, "Make sure that the service does not depend on it");
            }
            "security_opt" => check_profile(found, &lines.place(name, key), value),
            "pull_policy"
                if *value == "build"
                    || pulls(service).is_none() && !is_among("missing if_not_present", text(value)) =>
            {
                let message = format!("replicas ignore {}", lines.place(name, key));
                found.warn(SETTING_DROPPED, message, "An update builds images only with --build");
            }
            "external_links" | "network_mode" | "ipc" | "uts" | "pid" if names_container(value) => {
                let message =
                    format!("the service {name} needs a container outside the project, which would not move with it");
                found.add_obstacle(NEEDS_CONTAINER, message, format!("{}. {}", remove(), advice::LINK));
            }
            "ports" => {
                let ports = some(items(value).iter().map(|port| port["target"].to_string()));
                let message = format!(
                    "{} publishes ports ({ports}), but replicas publish them only on the original's host, or if there \
                     is only one node",
                    lines.place(name, key)
                );
                found.warn(HOST_PORTS, message, advice::PORTS);
            }
            "stop_grace_period" => found.stops_within(&format!("the service {name}"), seconds(text(value))),
            "cgroup_parent" | "mac_address" | "platform" | "pre_stop" => {
                let message = format!("replicas ignore {}", lines.place(name, key));
                found.warn(SETTING_DROPPED, message, "Make sure that the service does not depend on it");
            }
            _ if is_among(KEPT, key) || is_among(REPLACED, key) || key.starts_with("x-") => {}
            _ => {
                let message = format!("the service {name} uses {key}, which Postroad does not support");
                let hint =
                    format!("{}. To run a step before startup, make it a service that the others depend on", remove());
                found.add_obstacle(COMPOSE_UNSUPPORTED, message, if key.ends_with("_start") { hint } else { remove() });
            }
        }
    }
    if member(service, "network_mode") == "host" {
        found.on_host_network.insert(name.to_owned());
    }
}

/// Returns `Some(true)` if a service's image is always pulled, and `Some(false)` if it is never pulled. A time-based
/// policy always pulls, because pull times are not tracked. A service that can be built uses the image on the host.
pub(crate) fn pulls(service: &Object) -> Option<bool> {
    match text(member(service, "pull_policy")) {
        "" | "missing" | "if_not_present" => None,
        "never" | "build" => Some(false),
        _ => (!is_set(member(service, "build"))).then_some(true),
    }
}

fn check_volume(found: &mut Description, place: &str, volume: &Value) {
    let kind = text(&volume["type"]);
    let path = text(&volume["target"]);
    let bind = &volume["bind"];
    let unknown = unknown_keys(volume, "bind consistency read_only source target tmpfs type volume")
        .chain(unknown_keys(bind, "create_host_path propagation selinux").filter(|key| bind[*key] != "enabled"))
        .chain(unknown_keys(&volume["volume"], "labels nocopy subpath"))
        .next();
    let unknown =
        if is_among("bind tmpfs volume", kind) { unknown.map(str::to_owned) } else { Some(format!("the type {kind}")) };
    if let Some(what) = unknown {
        let message = format!("the mount at {path} uses {what}, which Postroad does not support");
        found.add_obstacle(COMPOSE_UNSUPPORTED, message, format!("Change it in {place}"));
    }
}

/// Checks seccomp profile paths. A relative path cannot work, because the Compose tool reads the profile when it
/// creates a container, and has no project directory at that point.
fn check_profile(found: &mut Description, place: &str, options: &Value) {
    let profiles =
        items(options).iter().filter_map(|option| text(option).strip_prefix("seccomp")?.strip_prefix([':', '=']));
    for profile in profiles.filter(|profile| !is_among("builtin unconfined", profile)) {
        let hint = format!("Put the file on each host, and use its absolute path in {place}");
        if profile.starts_with('/') {
            found.warn(SETTING_DROPPED, "a seccomp profile is not copied, so it must exist on each host", hint);
        } else {
            found.add_obstacle(
                COMPOSE_UNSUPPORTED,
                "a seccomp profile has a relative path, which the hosts cannot resolve",
                hint,
            );
        }
    }
}

fn names_container(value: &Value) -> bool {
    value.is_array() || text(value).starts_with("container:")
}

/// Parses a duration in Go's syntax, such as `1h2m3.5s` or `500ms`.
pub(crate) fn duration(text: &str) -> Option<Duration> {
    let is_digit = |ch: char| ch.is_ascii_digit() || ch == '.';
    let mut seconds = 0.0;
    let mut rest = Some(text).filter(|text| !text.is_empty())?;
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(|ch| !is_digit(ch))?);
        let (unit, after) = after.split_at(after.find(is_digit).unwrap_or(after.len()));
        let units = [("h", 3_600.0), ("m", 60.0), ("s", 1.0), ("ms", 1e-3), ("µs", 1e-6), ("us", 1e-6), ("ns", 1e-9)];
        seconds += number.parse::<f64>().ok()? * units.iter().find(|(name, _)| *name == unit)?.1;
        rest = after;
    }
    Duration::try_from_secs_f64(seconds).ok()
}

/// Parses a duration into whole seconds, or returns 0 if it is invalid.
pub(crate) fn seconds(text: &str) -> u64 {
    duration(text).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_go_durations() {
        let read =
            ["1h2m3.5s", "1m30s", "500ms", "20µs", "0s", "", "5", "3d"].map(|text| Some(duration(text)?.as_micros()));
        assert_eq!(read, [Some(3_723_500_000), Some(90_000_000), Some(500_000), Some(20), Some(0), None, None, None]);
        assert_eq!(["1h2m3.5s", "1m30s", "45s", "500ms", "20µs", ""].map(seconds), [3_723, 90, 45, 0, 0, 0]);
    }
}
