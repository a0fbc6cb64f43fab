//! The findings about a container, from the engine's answers. Each names the flag of `docker run` to change.

use postroad_actors::ports::original::Description;
use postroad_cluster::printable::some;
use postroad_core::collect::StableSort;
use serde_json::Value;

use super::{
    ALREADY_MANAGED, AUTO_REMOVE, FILES_WRITTEN, Findings as _, HAS_DEVICES, HAS_MOUNTS, HOST_PORTS, NEEDS_CONTAINER,
    NOT_RUNNING, RESTART_POLICY, SETTING_DROPPED, SHARED_PIDS, advice,
};
use crate::workload::docker::{
    definition::contents::{is_set, members},
    inspect::{items, text},
    names::{OWNER, WORKLOAD},
};

/// Where programs write what they do not expect to keep, and where the engine puts its own files.
const SCRATCH: [&str; 12] = [
    "/dev",
    "/etc/mtab",
    "/proc",
    "/run",
    "/sbin/docker-init",
    "/sys",
    "/tmp",
    "/usr/sbin/docker-init",
    "/var/cache",
    "/var/log",
    "/var/run",
    "/var/tmp",
];

/// The keys of `HostConfig` that give devices, and those that can name another container, each with its flag.
pub(super) const DEVICES: [(&str, &str); 3] =
    [("Devices", "--device"), ("DeviceRequests", "--gpus"), ("DeviceCgroupRules", "--device-cgroup-rule")];
pub(super) const MODES: [(&str, &str); 4] =
    [("NetworkMode", "--network"), ("IpcMode", "--ipc"), ("UTSMode", "--uts"), ("Cgroup", "--cgroup")];

fn name(container: &Value) -> &str {
    text(&container["Name"]).trim_start_matches('/')
}

/// Whether a keeper can take the container over as it is now. This applies to the containers of a project too.
pub(crate) fn state(found: &mut Description, container: &Value, is_podman: bool) {
    let (name, labels, host) = (name(container), &container["Config"]["Labels"], &container["HostConfig"]);
    match text(&container["State"]["Status"]) {
        "running" => {}
        "paused" => found.refuse(NOT_RUNNING, format!("{name} is paused"), format!("Run: docker unpause {name}")),
        "restarting" => {
            found.refuse(NOT_RUNNING, format!("{name} keeps restarting"), format!("See why: docker logs {name}"));
        }
        other => {
            let message = format!("{name} is not running: its state is {other}");
            found.refuse(NOT_RUNNING, message, format!("Start it: docker start {name}"));
        }
    }
    if is_set(&labels[OWNER]) {
        let message = format!("{name} is a replica of the workload {}", text(&labels[WORKLOAD]));
        found.refuse(ALREADY_MANAGED, message, "See it with: postroad workload list");
    }
    for (label, manager) in [("com.docker.swarm.task.id", "Swarm"), ("io.kubernetes.pod.uid", "Kubernetes")] {
        if is_set(&labels[label]) {
            let message = format!("{name} belongs to {manager}, which would start it again");
            found.refuse(ALREADY_MANAGED, message, "Add its image instead, with: postroad workload add");
        }
    }
    if host["AutoRemove"] == true {
        let message = format!("{name} was started with --rm, so its first stop would delete it");
        found.refuse(AUTO_REMOVE, message, "Run it again without --rm");
    }
    let policy = text(&host["RestartPolicy"]["Name"]);
    if is_podman && !["", "no"].contains(&policy) {
        let message = format!("{name} has --restart {policy}, which Podman cannot turn off while it runs");
        found.refuse(RESTART_POLICY, message, "Run it again with --restart no");
    }
}

/// Whether another host could run a single container (AV-3).
pub(crate) fn settings(found: &mut Description, container: &Value) {
    let (name, host) = (name(container), &container["HostConfig"]);
    for mount in items(&container["Mounts"]).iter().filter(|mount| mount["Type"] != "tmpfs") {
        let (path, is_volume) = (text(&mount["Destination"]), mount["Type"] == "volume");
        let source = text(&mount[if is_volume { "Name" } else { "Source" }]);
        let message = format!("{name} keeps {path} on this host, and no data is copied to other hosts");
        let hint = if is_volume && is_generated(source) {
            format!("{path} is a volume without a name. If its data may be lost, run it again with --tmpfs {path}")
        } else {
            format!("Run it again without --volume {source}:{path}. {}", advice::DATA)
        };
        found.refuse(HAS_MOUNTS, message, hint);
    }
    if is_set(&host["VolumesFrom"]) {
        let message = format!("{name} uses the volumes of {}", some(items(&host["VolumesFrom"]).iter().map(text)));
        found.refuse(HAS_MOUNTS, message, format!("Run it again without --volumes-from. {}", advice::DATA));
    }
    for (key, flag) in DEVICES.into_iter().filter(|(key, _)| is_set(&host[*key])) {
        let paths = items(&host[key]).iter().filter_map(|device| device["PathOnHost"].as_str());
        let line = format!("{flag} {}", some(paths));
        let message = format!("{name} uses a device of this host");
        found.refuse(HAS_DEVICES, message, format!("Run it again without {}", line.trim_end()));
    }
    for (key, flag) in MODES.into_iter().filter(|(key, _)| text(&host[*key]).starts_with("container:")) {
        let message = format!("{name} shares a namespace with another container, which would not move with it");
        let hint = format!("Run it again without {flag} {}, or put both into a Compose project", text(&host[key]));
        found.refuse(NEEDS_CONTAINER, message, hint);
    }
    let endpoints = || members(&container["NetworkSettings"]["Networks"]);
    if is_set(&host["Links"]) || endpoints().any(|(_, endpoint)| is_set(&endpoint["Links"])) {
        let message = format!("{name} is linked to another container, which would not move with it");
        found.refuse(
            NEEDS_CONTAINER,
            message,
            "Run it again without Docker's --link, or put both into a Compose project",
        );
    }
    if !["", "private"].contains(&text(&host["PidMode"])) {
        let message = format!("{name} shares its PID namespace, so its processes can outlive it");
        found.refuse(SHARED_PIDS, message, format!("Run it again without --pid {}", text(&host["PidMode"])));
    }

    if is_set(&host["PortBindings"]) || host["PublishAllPorts"] == true {
        let bindings = members(&host["PortBindings"]).map(|(port, _)| port.trim_end_matches("/tcp"));
        let ports = if is_set(&host["PortBindings"]) { some(bindings) } else { "all".to_owned() };
        let message = format!("{name} publishes ports ({ports}), and replicas on other hosts do not");
        found.warn(HOST_PORTS, message, advice::PORTS);
    }
    for (network, _) in endpoints().filter(|(_, it)| members(&it["IPAMConfig"]).any(|(_, value)| is_set(value))) {
        let message = format!("{name} has a fixed address in the network {network}, and its clones do not");
        found.warn(SETTING_DROPPED, message, format!("Let its neighbors reach it by the name {name}"));
    }
    // A negative timeout has no end.
    if let Some(seconds) = container["Config"]["StopTimeout"].as_i64() {
        found.stops_within(name, seconds.try_into().unwrap_or(u64::MAX));
    }
}

/// Whether the engine has chosen a volume's name.
pub(crate) fn is_generated(volume: &str) -> bool {
    volume.len() == 64 && volume.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Warns of the files that a container has written. `changes` is the engine's list, if it has given one in time, and
/// `provided` are paths that every replica gets.
pub(crate) fn written(found: &mut Description, container: &Value, changes: Option<&Value>, provided: &[&str]) {
    let name = name(container);
    let hint = format!("Make sure that it can do without them. This lists them: docker diff {name}");
    let Some(changes) = changes else {
        let message = format!("the engine has not said which files {name} has written, and its clones would lack them");
        return found.warn(FILES_WRITTEN, message, hint);
    };
    let mounts = items(&container["Mounts"]).iter().map(|mount| text(&mount["Destination"]));
    let memory = members(&container["HostConfig"]["Tmpfs"]).map(|(path, _)| path.as_str());
    let known: Vec<&str> = mounts.chain(memory).chain(SCRATCH).chain(provided.iter().copied()).collect();
    let is_within =
        |path: &str, top: &str| path.strip_prefix(top).is_some_and(|it| it.is_empty() || it.starts_with('/'));
    // The list has the directories above each change too. In this order each of them stands right before its contents.
    let mut paths: Vec<&str> = items(changes).iter().map(|change| text(&change["Path"])).collect();
    paths.stable_sort_by(|one, other| one.split('/').cmp(other.split('/')));
    let is_file = |at: usize| paths.get(at + 1).is_none_or(|next| !is_within(next, paths[at]));
    let files = (0..paths.len()).filter(|at| is_file(*at)).map(|at| paths[at]);
    let files: Vec<&str> = files.filter(|path| !known.iter().any(|top| is_within(path, top))).collect();
    if !files.is_empty() {
        found.warn(
            FILES_WRITTEN,
            format!("{name} has changed {}, and its clones start without that", some(files)),
            hint,
        );
    }
}
