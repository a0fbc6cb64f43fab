//! Finds the network namespace of a container, its ports and its other processes by one of its processes.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use postroad_host::system::net::NetworkNamespace;
use rustix::fs::{Mode, OFlags, openat};

use crate::workload::{cgroup, tcp_table::listeners_of};

/// How many processes of a starting container are looked at. A runtime has up to three while it makes the namespaces.
const PROCESSES_MAX: usize = 4;

/// The lowest port that the kernel gives a program which asks for any. Such a port differs from run to run.
const ANY_PORT_MIN: u16 = 32_768;

/// The namespace of a process whose cgroup has `group` in its path. Without that check, a reused process id would lead
/// connections to a stranger.
pub(super) fn namespace(pid: u32, group: &str) -> io::Result<NetworkNamespace> {
    let entering = || {
        // Files below an open directory belong to the same process, or cannot be opened.
        let process = File::open(format!("/proc/{pid}"))?;
        let open = |file: &str| openat(&process, file, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).map(File::from);
        if !io::read_to_string(open("cgroup")?)?.contains(group) {
            return Err(io::Error::other("it is not the container's, so the engine may run on another host"));
        }
        NetworkNamespace::new(open("ns/net")?)
    };
    entering().map_err(|error| {
        let has_exited = error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error());
        let kind = if has_exited { io::ErrorKind::NotFound } else { error.kind() };
        let hint = if kind == io::ErrorKind::PermissionDenied { "; run the node as root" } else { "" };
        io::Error::new(kind, format!("cannot enter the network of process {pid}: {error}{hint}"))
    })
}

/// The TCP ports with a listener in the network of a process, without those that the kernel has chosen.
pub(super) fn listening_ports(pid: u32) -> BTreeSet<u16> {
    listeners_of(pid).iter().map(|listener| listener.port).filter(|port| *port < ANY_PORT_MIN).collect()
}

/// The processes of the container with this id and this first process. It has none if that process is another's by now.
pub(super) fn in_container(first: u32, id: &str) -> Vec<u32> {
    let groups = fs::read_to_string(format!("/proc/{first}/cgroup")).unwrap_or_default();
    match cgroup::root().zip(cgroup::unified_path(&groups)) {
        Some((root, own)) if own.contains(id) => processes(&root.join(own)),
        Some(_) | None => Vec::new(),
    }
}

/// The namespaces of the containers below a replica's cgroup that are not yet in `entered`, to which they are added.
pub(super) fn new_namespaces(cgroup: &Path, entered: &mut BTreeSet<PathBuf>) -> Vec<NetworkNamespace> {
    let mut found = Vec::new();
    for container in children(cgroup) {
        if entered.contains(&container) {
            continue;
        }
        let Some(name) = container.file_name().and_then(|name| name.to_str()) else { continue };
        // Podman keeps the processes one level further down.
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

/// Cgroups come and go during a start, so one that cannot be read is empty.
fn children(cgroup: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(cgroup).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()).collect()
}

fn processes(cgroup: &Path) -> Vec<u32> {
    let listed = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    listed.lines().filter_map(|pid| pid.parse().ok()).collect()
}
