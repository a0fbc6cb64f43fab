//! Builds the requests that create a holder, the container that protects volumes from pruning. Docker and Podman need
//! different requests, because they exempt different containers from pruning.

use std::{collections::BTreeSet, path::Path};

use serde_json::{Value, json};

use crate::workload::docker::names::{EPOCH, HOLDER, Names, OWNER, WORKLOAD};

/// The host directories that the host's `sleep` needs to run.
const PROGRAM_DIRECTORIES: [&str; 4] = ["/bin", "/lib", "/lib64", "/usr"];

/// Returns a holder's labels. The workload and epoch labels are for a node that is downgraded to release 0.3.0. That
/// release would treat the holder as another user of the data and stop making copies. With these labels, it instead
/// sees a leftover replica and removes it.
fn labels(names: &Names) -> Value {
    json!({ OWNER: names.owner(), HOLDER: "true", WORKLOAD: "postroad-volumes", EPOCH: "1" })
}

/// Builds the request for Docker. Docker prunes any container that is not running, so the holder runs the host's
/// `sleep`, without any privileges. When Docker restarts, it starts the holder before it serves any request, so the
/// volumes stay protected even if the node is down.
pub(super) fn for_docker(names: &Names, image: &str, volumes: &BTreeSet<String>) -> Value {
    // If a volume was just removed, Docker would create an empty replacement, and the workload would start without its
    // data. The made-up driver option prevents that: Docker ignores it for an existing volume, but fails on it when it
    // tries to create one.
    let options = json!({ "NoCopy": true, "DriverConfig": { "Name": "local", "Options": { "must-exist": "true" } } });
    let mut mounts = Vec::new();
    for volume in volumes {
        mounts.push(json!({
            "Type": "volume",
            "Source": volume,
            "Target": format!("/volumes/{volume}"),
            "ReadOnly": true,
            "VolumeOptions": options,
        }));
    }
    for directory in PROGRAM_DIRECTORIES {
        if Path::new(directory).exists() {
            mounts.push(json!({ "Type": "bind", "Source": directory, "Target": directory, "ReadOnly": true }));
        }
    }
    json!({
        "Image": image,
        "Cmd": ["/bin/sleep", "2147483647"],
        "User": "65534:65534",
        // Use SIGKILL, because PID 1 ignores SIGTERM unless it has a handler. That would delay every shutdown.
        "StopSignal": "SIGKILL",
        "Labels": labels(names),
        "HostConfig": {
            "Mounts": mounts,
            "RestartPolicy": { "Name": "unless-stopped" },
            "NetworkMode": "none",
            "ReadonlyRootfs": true,
            "CapDrop": ["ALL"],
            // With an SELinux label, Docker would relabel the files of each volume.
            "SecurityOpt": ["no-new-privileges", "label=disable"],
            "LogConfig": { "Type": "none" },
        },
    })
}

/// Builds the request for the holder's pod. A running holder would not work on Podman, which does not restart it after
/// a reboot. However, Podman never prunes a container in a pod, or a pod that has never run.
pub(super) fn pod(name: &str) -> Value {
    json!({ "name": name, "no_infra": true })
}

/// Builds the request for Podman's native API, which is the only API that can put a container in a pod.
pub(super) fn for_podman(names: &Names, name: &str, pod: &str, image: &str, volumes: &BTreeSet<String>) -> Value {
    let mut mounts = Vec::new();
    for volume in volumes {
        mounts.push(json!({ "Name": volume, "Dest": format!("/volumes/{volume}"), "Options": ["ro", "nocopy"] }));
    }
    json!({
        "name": name,
        "pod": pod,
        "image": image,
        "command": ["/never-started"],
        "labels": labels(names),
        "netns": { "nsmode": "none" },
        "volumes": mounts,
    })
}
