//! Uses `/proc` to find a container's network namespace, listening ports and processes, given one of its processes.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use postroad_host::system::net::NetworkNamespace;
use rustix::fs::{Mode, OFlags, openat};

use crate::workload::{cgroup, tcp_table::listeners_of};

/// How many processes of a starting container are examined. A runtime has up to three while it creates the namespaces.
const PROCESSES_MAX: usize = 4;

/// The start of the ephemeral port range. Such ports differ from run to run.
const ANY_PORT_MIN: u16 = 32_768;

/// Opens the network namespace of a process whose cgroup path contains `group`. Without that check, a reused PID could
/// route connections to an unrelated process.
pub(super) fn namespace(pid: u32, group: &str) -> io::Result<NetworkNamespace> {
    let entering = || {
        // Files that are opened relative to this directory either belong to the same process or fail to open.
        let process = File::open(format!("/proc/{pid}"))?;
        let open = |file: &str| openat(&process, file, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).map(File::from);
        if !io::read_to_string(open("cgroup")?)?.contains(group) {
            return Err(io::Error::other(
                "the process does not belong to the container, so the engine may be running on another host",
            ));
        }
        NetworkNamespace::new(open("ns/net")?)
    };
    entering().map_err(|error| {
        let has_exited = error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error());
        let kind = if has_exited { io::ErrorKind::NotFound } else { error.kind() };
        let hint = if kind == io::ErrorKind::PermissionDenied { "; run the node as root" } else { "" };
        io::Error::new(kind, format!("could not enter the network namespace of process {pid}: {error}{hint}"))
    })
}

/// Returns the listening TCP ports in a process's network namespace, excluding ephemeral ports.
pub(super) fn listening_ports(pid: u32) -> BTreeSet<u16> {
    listeners_of(pid).iter().map(|listener| listener.port).filter(|port| *port < ANY_PORT_MIN).collect()
}

/// Lists the processes of the container with this ID and first process. The list is empty if the PID has been reused.
pub(super) fn in_container(first: u32, id: &str) -> Vec<u32> {
    let groups = fs::read_to_string(format!("/proc/{first}/cgroup")).unwrap_or_default();
    match cgroup::root().zip(cgroup::unified_path(&groups)) {
        Some((root, own)) if own.contains(id) => processes(&root.join(own)),
        Some(_) | None => Vec::new(),
    }
}

/// Returns the namespaces of the containers under a replica's cgroup that are not in `entered` yet, and adds them to
/// it.
pub(super) fn new_namespaces(cgroup: &Path, entered: &mut BTreeSet<PathBuf>) -> Vec<NetworkNamespace> {
    let mut found = Vec::new();
    for container in children(cgroup) {
        if entered.contains(&container) {
            continue;
        }
        let Some(name) = container.file_name().and_then(|name| name.to_str()) else { continue };
        // Podman puts the processes in a nested cgroup.
        let groups = [container.clone()].into_iter().chain(children(&container));
        let pids = groups.flat_map(|group| processes(&group)).take(PROCESSES_MAX);
        let foreign = pids.filter_map(|pid| namespace(pid, name).ok()).find(|namespace| !namespace.is_own());
        if let Some(namespace) = foreign {
            found.push(namespace);
            entered.insert(container);
        }
    }
    found
}

/// Lists the child cgroups. Cgroups come and go during a start, so an unreadable cgroup is treated as empty.
fn children(cgroup: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(cgroup).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()).collect()
}

fn processes(cgroup: &Path) -> Vec<u32> {
    let listed = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    listed.lines().filter_map(|pid| pid.parse().ok()).collect()
}
