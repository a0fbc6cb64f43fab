//! Sets limits on the replicas' cgroups, and removes unused ones. The node does this instead of the keeper, because no
//! deadline depends on it. Slices belong to systemd, so they are limited and removed through `systemctl`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use postroad_cluster::workload::record::Limits;
use tokio::{
    process::Command,
    time::{sleep, timeout},
};

use crate::workload::{
    cgroup::{self, Cgroup},
    enclosure::{PARENT, PARENT_SLICE, is_left_over},
    message::ContainerRecord,
    replicas::RunningReplica,
};

/// How long to let the engine read and remove the cgroups of stopped containers. It normally takes milliseconds.
const ENGINE_WAIT: Duration = Duration::from_secs(2);

/// systemd normally responds in milliseconds, but takes seconds while it is reloading.
const SYSTEMCTL_MAX: Duration = Duration::from_secs(30);

/// Sets the limits on a replica's slice, and cleans up after the replica stops.
pub(super) async fn supervise(replica: Arc<RunningReplica>) {
    let Some(record) = replica.containers() else { return };
    let limited = record.enclosure.slice().filter(|_| record.limits != Limits::default());
    if let Some(slice) = limited {
        systemctl(&["set-property", "--runtime", slice], &properties(record.limits)).await;
    }
    replica.ended().await;
    drop(replica);
    sleep(ENGINE_WAIT).await;
    // Keep the limits of a slice whose containers outlive the replica. The next keeper uses the same slice with the
    // same limits, and may already be running.
    if let Some(slice) = limited
        && record.enclosure.lasting_home.is_none()
    {
        // Remove the slice's settings directly. `systemctl revert` would either reload systemd or make it report every
        // unit on the host as outdated.
        let _ = fs::remove_dir_all(format!("/run/systemd/system.control/{slice}.d"));
    }
    remove_left_over().await;
}

fn properties(limits: Limits) -> Vec<String> {
    let memory = limits.memory_bytes.map(|bytes| [format!("MemoryMax={bytes}"), "MemorySwapMax=0".to_owned()]);
    let cpu = limits.cpu_percent.map(|percent| format!("CPUQuota={percent}%"));
    memory.into_iter().flatten().chain(cpu).chain(limits.tasks.map(|tasks| format!("TasksMax={tasks}"))).collect()
}

/// Returns whether the kernel enforces the workload's limits on the running containers.
pub(super) fn is_limited(record: &ContainerRecord) -> bool {
    let limits = record.limits;
    record
        .enclosure
        .cgroups()
        .all(|group| group.has_limits(limits) || group.is_empty() || engine_limits(&group, limits))
}

/// Returns whether the replica has a single container, and the engine has limited it in the cgroup v1 hierarchies.
fn engine_limits(group: &Cgroup, limits: Limits) -> bool {
    let Some(root) = cgroup::root() else { return false };
    let containers: Vec<PathBuf> = entries(group.path()).into_iter().filter(|path| path.is_dir()).collect();
    let [container] = &containers[..] else { return false };
    let Ok(name) = container.strip_prefix(&root) else { return false };
    // Without a limit, these files contain -1, `max`, or a value close to `i64::MAX`.
    let is_set = |controller: &str, file: &str| {
        let value = fs::read_to_string(root.with_file_name(controller).join(name).join(file)).unwrap_or_default();
        value.trim().parse::<u64>().is_ok_and(|value| value < 1 << 62)
    };
    (limits.memory_bytes.is_none() || is_set("memory", "memory.limit_in_bytes"))
        && (limits.cpu_percent.is_none() || is_set("cpu", "cpu.cfs_quota_us"))
        && (limits.tasks.is_none() || is_set("pids", "pids.max"))
}

/// Removes the empty cgroups of stopped replicas. Such a cgroup can reappear later, because the runtime creates it
/// before it finds that the gate is closed and fails the start.
pub(super) async fn remove_left_over() {
    let Some(root) = cgroup::root() else { return };
    for slice in left_over(&root.join(PARENT_SLICE)) {
        if slice.is_empty() {
            let name = slice.path().file_name().unwrap_or_default().to_string_lossy();
            systemctl(&["stop", "--no-block", &name], &[]).await;
        }
    }
    // On a hybrid host, each v1 controller has its own hierarchy in addition to v2.
    let hierarchies = if cgroup::is_hybrid() { entries(&root.with_file_name("")) } else { vec![root] };
    for group in hierarchies.iter().flat_map(|hierarchy| left_over(&hierarchy.join(PARENT))) {
        group.remove();
    }
}

fn left_over(parent: &Path) -> Vec<Cgroup> {
    let has_ended = |path: &PathBuf| path.file_name().is_some_and(|name| is_left_over(&name.to_string_lossy()));
    entries(parent).into_iter().filter(has_ended).map(Cgroup::at).collect()
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Runs `systemctl` and logs any failure. If a limit could not be set, the replica's status also reports that.
async fn systemctl(words: &[&str], properties: &[String]) {
    let mut command = Command::new("systemctl");
    // Unset `NOTIFY_SOCKET`, or systemctl would report its own exit to the node's service manager.
    command.args(words).args(properties).env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).kill_on_drop(true);
    let error = match timeout(SYSTEMCTL_MAX, command.output()).await {
        Ok(Ok(output)) if output.status.success() => return,
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "systemd is not responding".to_owned(),
    };
    tracing::warn!("systemctl {} failed: {error}", words.join(" "));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_map_to_systemd_properties() {
        let limits = Limits { memory_bytes: Some(64 << 20), cpu_percent: Some(150), tasks: Some(9) };
        assert_eq!(properties(limits), ["MemoryMax=67108864", "MemorySwapMax=0", "CPUQuota=150%", "TasksMax=9"]);
        assert_eq!(properties(Limits { tasks: Some(1), ..Limits::default() }), ["TasksMax=1"]);
    }
}
