//! Builds the requests that create a holder. They differ because Docker and Podman exempt different containers from
//! pruning.

use std::{collections::BTreeSet, path::Path};

use serde_json::{Value, json};

use crate::workload::docker::names::{EPOCH, HOLDER, Names, OWNER, WORKLOAD};

/// The host directories that the host's `sleep` needs to run.
const PROGRAM_DIRECTORIES: [&str; 4] = ["/bin", "/lib", "/lib64", "/usr"];

/// Returns a holder's labels. Release 0.3.0 would treat a holder as another user of the data and stop making copies.
/// The workload and epoch labels make a node that is downgraded to that release remove the holder as a leftover
/// replica.
fn labels(names: &Names) -> Value {
    json!({ OWNER: names.owner(), HOLDER: "true", WORKLOAD: "postroad-volumes", EPOCH: "1" })
}

/// Docker only spares running containers, so the holder runs the host's `sleep` without any privileges. Docker restarts
/// the holder before it serves its first request, even if the node is down.
pub(super) fn for_docker(names: &Names, image: &str, volumes: &BTreeSet<String>) -> Value {
    // If a volume was just removed, Docker would create an empty replacement and the workload would start on it. Docker
    // reads driver options only when it creates a volume, so an unknown option prevents this.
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
        // A container's first process ignores SIGTERM unless it has a handler, which would delay every shutdown.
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

/// Podman starts nothing after a reboot. However, it never prunes a container in a pod, or a pod that has never run.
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
