//! Checks an inspected container for obstacles and warnings. Each finding names the `docker run` flag to change.

use postroad_actors::ports::original::Description;
use postroad_cluster::printable::some;
use postroad_core::collect::StableSort;
use serde_json::Value;

use super::{
    ALREADY_MANAGED, AUTO_REMOVE, FILES_WRITTEN, Findings as _, HAS_MOUNTS, HOST_PORTS, NEEDS_CONTAINER, NOT_RUNNING,
    RESTART_POLICY, SETTING_DROPPED, UNHEALTHY, advice,
};
use crate::workload::docker::{
    definition::contents::{is_set, members},
    inspect::{items, text},
    names::{OWNER, WORKLOAD},
};

/// Paths where programs write disposable files, or where the engine puts its own files.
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

/// The `HostConfig` keys that can refer to another container, and the corresponding flags.
pub(super) const MODES: [(&str, &str); 5] = [
    ("NetworkMode", "--network"),
    ("IpcMode", "--ipc"),
    ("PidMode", "--pid"),
    ("UTSMode", "--uts"),
    ("Cgroup", "--cgroup"),
];

fn name(container: &Value) -> &str {
    text(&container["Name"]).trim_start_matches('/')
}

/// Rejects a container that a node created.
pub(crate) fn managed(found: &mut Description, container: &Value) {
    let labels = &container["Config"]["Labels"];
    if is_set(&labels[OWNER]) {
        let message = format!("{} is a replica of the workload {}", name(container), text(&labels[WORKLOAD]));
        found.add_obstacle(ALREADY_MANAGED, message, "To see it, run: postroad workload list");
    }
}

/// Checks that a keeper (watchdog process) can start supervising the container in its current state. This also applies
/// to a project's containers.
pub(crate) fn state(found: &mut Description, container: &Value, has_fixed_restart_policy: bool) {
    let name = name(container);
    let labels = &container["Config"]["Labels"];
    let host = &container["HostConfig"];
    match text(&container["State"]["Status"]) {
        "running" => {}
        "paused" => found.add_obstacle(NOT_RUNNING, format!("{name} is paused"), format!("Run: docker unpause {name}")),
        "restarting" => {
            found.add_obstacle(
                NOT_RUNNING,
                format!("{name} keeps restarting"),
                format!("Check its logs: docker logs {name}"),
            );
        }
        other => {
            let message = format!("{name} is not running: its state is {other}");
            found.add_obstacle(NOT_RUNNING, message, format!("Start it: docker start {name}"));
        }
    }
    if container["State"]["Health"]["Status"] == "unhealthy" {
        let message = format!("{name} is failing its own health check, so an update would fail its trial");
        found.warn(UNHEALTHY, message, format!("To see the check's output, run: docker inspect {name}"));
    }
    managed(found, container);
    for (label, manager) in [("com.docker.swarm.task.id", "Swarm"), ("io.kubernetes.pod.uid", "Kubernetes")] {
        if is_set(&labels[label]) {
            let message = format!("{name} is managed by {manager}, which would restart it");
            found.add_obstacle(
                ALREADY_MANAGED,
                message,
                "Create a workload from its image instead: postroad workload add",
            );
        }
    }
    if host["AutoRemove"] == true {
        let message = format!("{name} was started with --rm, so stopping it would delete it");
        found.add_obstacle(AUTO_REMOVE, message, "Recreate it without --rm");
    }
    let policy = text(&host["RestartPolicy"]["Name"]);
    if has_fixed_restart_policy && !["", "no"].contains(&policy) {
        let message = format!("{name} has --restart {policy}, which Podman before 5.1 cannot turn off");
        found.add_obstacle(RESTART_POLICY, message, "Upgrade to Podman 5.1 or later, or recreate it with --restart no");
    }
}

/// Checks that a single container can be recreated from its settings (AV-3).
pub(crate) fn settings(found: &mut Description, container: &Value) {
    let name = name(container);
    let host = &container["HostConfig"];
    for mount in
        items(&container["Mounts"]).iter().filter(|mount| !["bind", "tmpfs", "volume"].contains(&text(&mount["Type"])))
    {
        let message = format!(
            "{name} has an unsupported mount of type {} at {}",
            text(&mount["Type"]),
            text(&mount["Destination"])
        );
        found.add_obstacle(HAS_MOUNTS, message, "Recreate it with a volume or a bind mount at that path");
    }
    for (key, flag) in MODES.into_iter().filter(|(key, _)| text(&host[*key]).starts_with("container:")) {
        let message = format!("{name} shares a namespace with another container, which would not move with it");
        let hint =
            format!("Recreate it without {flag} {}, or put both containers in a Compose project", text(&host[key]));
        found.add_obstacle(NEEDS_CONTAINER, message, hint);
    }
    let endpoints = || members(&container["NetworkSettings"]["Networks"]);
    if is_set(&host["Links"]) || endpoints().any(|(_, endpoint)| is_set(&endpoint["Links"])) {
        let message = format!("{name} is linked to another container, which would not move with it");
        found.add_obstacle(
            NEEDS_CONTAINER,
            message,
            "Recreate it without Docker's --link, or put both containers in a Compose project",
        );
    }

    if is_set(&host["PortBindings"]) || host["PublishAllPorts"] == true {
        let bindings = members(&host["PortBindings"]).map(|(port, _)| port.trim_end_matches("/tcp"));
        let ports = if is_set(&host["PortBindings"]) { some(bindings) } else { "all".to_owned() };
        let message = format!("{name} publishes ports ({ports}), but replicas on other hosts will not");
        found.warn(HOST_PORTS, message, advice::PORTS);
    }
    for (network, _) in
        endpoints().filter(|(_, endpoint)| members(&endpoint["IPAMConfig"]).any(|(_, value)| is_set(value)))
    {
        let message =
            format!("{name} has a static address in the network {network}, but clones on other hosts will not");
        found.warn(SETTING_DROPPED, message, format!("Have other containers connect to it by the name {name}"));
    }
    // An endpoint always has a MAC address, so only `Config` shows whether the operator chose it.
    if is_set(&container["Config"]["MacAddress"]) {
        let message = format!("{name} was started with --mac-address, but its clones will get other MAC addresses");
        found.warn(SETTING_DROPPED, message, "Make sure that no license, DHCP reservation or firewall depends on it");
    }
    // A negative timeout means no timeout.
    if let Some(seconds) = container["Config"]["StopTimeout"].as_i64() {
        found.stops_within(name, seconds.try_into().unwrap_or(u64::MAX));
    }
}

/// Warns about files that a container has written outside its mounts, which the containers that replace it will not
/// have. `changes` is the engine's diff, if it arrived in time. `provided` lists the paths that every replica gets.
pub(crate) fn written(found: &mut Description, container: &Value, changes: Option<&Value>, provided: &[&str]) {
    let name = name(container);
    let hint = format!("Make sure that it does not need those files. To list them, run: docker diff {name}");
    let Some(changes) = changes else {
        let message =
            format!("the engine did not report which files {name} has written; its clones will not have them");
        return found.warn(FILES_WRITTEN, message, hint);
    };
    let mounts = items(&container["Mounts"]).iter().map(|mount| text(&mount["Destination"]));
    let memory = members(&container["HostConfig"]["Tmpfs"]).map(|(path, _)| path.as_str());
    let known: Vec<&str> = mounts.chain(memory).chain(SCRATCH).chain(provided.iter().copied()).collect();
    let is_within =
        |path: &str, top: &str| path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    // The diff also lists the parent directories of each change. Sort it so that each directory directly precedes its
    // contents.
    let mut paths: Vec<&str> = items(changes).iter().map(|change| text(&change["Path"])).collect();
    paths.stable_sort_by(|one, other| one.split('/').cmp(other.split('/')));
    let is_file = |at: usize| paths.get(at + 1).is_none_or(|next| !is_within(next, paths[at]));
    let files = (0..paths.len()).filter(|at| is_file(*at)).map(|at| paths[at]);
    let files: Vec<&str> = files.filter(|path| !known.iter().any(|top| is_within(path, top))).collect();
    if !files.is_empty() {
        found.warn(
            FILES_WRITTEN,
            format!("{name} has modified {}, and its clones will start without those changes", some(files)),
            hint,
        );
    }
}
