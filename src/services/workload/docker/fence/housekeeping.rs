//! What a node does for the cgroups around replicas, where no deadline depends on it. A slice belongs to systemd, so
//! systemd is asked to limit it and to remove it.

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

/// How long the engine gets to read and remove the cgroups of containers that have stopped. It takes milliseconds.
const ENGINE_WAIT: Duration = Duration::from_secs(2);

/// systemd answers in milliseconds, and in seconds while it reloads.
const SYSTEMCTL_MAX: Duration = Duration::from_secs(30);

/// Sets the limits of a replica's slice, and cleans up after the replica's end.
pub(super) async fn accompany(replica: Arc<RunningReplica>) {
    let Some(record) = replica.containers() else { return };
    let limited = record.enclosure.slice().filter(|_| record.limits != Limits::default());
    if let Some(slice) = limited {
        systemctl(&["set-property", "--runtime", slice], &properties(record.limits)).await;
    }
    replica.ended().await;
    drop(replica);
    sleep(ENGINE_WAIT).await;
    // A lasting slice has the same limits under its next keeper, which may be running by now.
    if let Some(slice) = limited
        && record.enclosure.lasting_home.is_none()
    {
        // The slice's settings are removed directly. `systemctl revert` would reload systemd, or else make it report
        // all units of the host as outdated.
        let _ = fs::remove_dir_all(format!("/run/systemd/system.control/{slice}.d"));
    }
    remove_left_over().await;
}

fn properties(limits: Limits) -> Vec<String> {
    let memory = limits.memory_bytes.map(|bytes| [format!("MemoryMax={bytes}"), "MemorySwapMax=0".to_owned()]);
    let cpu = limits.cpu_percent.map(|percent| format!("CPUQuota={percent}%"));
    memory.into_iter().flatten().chain(cpu).chain(limits.tasks.map(|tasks| format!("TasksMax={tasks}"))).collect()
}

/// Whether the kernel limits the containers that run as their workload says.
pub(super) fn is_limited(record: &ContainerRecord) -> bool {
    let limits = record.limits;
    record
        .enclosure
        .cgroups()
        .all(|group| group.has_limits(limits) || group.is_empty() || engine_limits(&group, limits))
}

/// Whether the replica has one container, which the engine has limited in the hierarchies of version 1.
fn engine_limits(group: &Cgroup, limits: Limits) -> bool {
    let Some(root) = cgroup::root() else { return false };
    let containers: Vec<PathBuf> = entries(group.path()).into_iter().filter(|path| path.is_dir()).collect();
    let [container] = &containers[..] else { return false };
    let Ok(name) = container.strip_prefix(&root) else { return false };
    // Without a limit, these files have -1, `max`, or nearly the highest signed number.
    let is_set = |controller: &str, file: &str| {
        let value = fs::read_to_string(root.with_file_name(controller).join(name).join(file)).unwrap_or_default();
        value.trim().parse::<u64>().is_ok_and(|value| value < 1 << 62)
    };
    (limits.memory_bytes.is_none() || is_set("memory", "memory.limit_in_bytes"))
        && (limits.cpu_percent.is_none() || is_set("cpu", "cpu.cfs_quota_us"))
        && (limits.tasks.is_none() || is_set("pids", "pids.max"))
}

/// Removes the empty cgroups of replicas that have ended. A start that failed at a closed gate makes them anew.
pub(super) async fn remove_left_over() {
    let Some(root) = cgroup::root() else { return };
    for slice in left_over(&root.join(PARENT_SLICE)) {
        if slice.is_empty() {
            let name = slice.path().file_name().unwrap_or_default().to_string_lossy();
            systemctl(&["stop", "--no-block", &name], &[]).await;
        }
    }
    // Beside version 2, each controller of version 1 has a hierarchy.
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

/// A failure is logged. A limit that is missing also shows in the replica's status.
async fn systemctl(words: &[&str], properties: &[String]) {
    let mut command = Command::new("systemctl");
    // systemctl would report its own exit to the node's service manager.
    command.args(words).args(properties).env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).kill_on_drop(true);
    let error = match timeout(SYSTEMCTL_MAX, command.output()).await {
        Ok(Ok(output)) if output.status.success() => return,
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "systemd does not answer".to_owned(),
    };
    tracing::warn!("systemctl {} has failed: {error}", words.join(" "));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_named_as_systemd_reads_them() {
        let limits = Limits { memory_bytes: Some(64 << 20), cpu_percent: Some(150), tasks: Some(9) };
        assert_eq!(properties(limits), ["MemoryMax=67108864", "MemorySwapMax=0", "CPUQuota=150%", "TasksMax=9"]);
        assert_eq!(properties(Limits { tasks: Some(1), ..Limits::default() }), ["TasksMax=1"]);
    }
}
