//! The default limit on the processes and threads of a process workload.

use std::{fs, path::Path};

/// systemd's `DefaultTasksMax`. One service cannot use up the host's tasks, and busy servers stay far below it.
const PERCENT: u64 = 15;

/// Returns the limit that systemd gives a service, or `None` if the host cannot limit tasks. `root` is the root of the
/// host's file system.
pub(super) fn host_default(root: &Path) -> Option<u32> {
    let controllers = fs::read_to_string(root.join("sys/fs/cgroup/cgroup.controllers")).ok()?;
    if !controllers.split_whitespace().any(|controller| controller == "pids") {
        return None;
    }
    // The last file exists only if the host is itself a container, and contains `max` if that has no limit.
    let files = ["proc/sys/kernel/pid_max", "proc/sys/kernel/threads-max", "sys/fs/cgroup/pids.max"];
    let read = |file: &str| fs::read_to_string(root.join(file)).ok()?.trim().parse::<u64>().ok();
    let available = files.into_iter().filter_map(read).min()?;
    u32::try_from(available.saturating_mul(PERCENT) / 100).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_is_a_share_of_the_lowest_kernel_limit() {
        for (controllers, pid_max, threads_max, container_max, expected) in [
            ("cpu memory pids\n", "32768\n", "192674\n", None, Some(4915)),
            ("cpu memory pids\n", "4194304\n", "7000\n", Some("max\n"), Some(1050)),
            ("pids\n", "4194304\n", "192674\n", Some("2000\n"), Some(300)),
            ("cpu memory\n", "32768\n", "192674\n", None, None),
        ] {
            let root = tempfile::tempdir().unwrap();
            for (file, content) in [
                ("sys/fs/cgroup/cgroup.controllers", Some(controllers)),
                ("proc/sys/kernel/pid_max", Some(pid_max)),
                ("proc/sys/kernel/threads-max", Some(threads_max)),
                ("sys/fs/cgroup/pids.max", container_max),
            ] {
                let Some(content) = content else { continue };
                let path = root.path().join(file);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, content).unwrap();
            }
            assert_eq!(host_default(root.path()), expected, "{controllers} {pid_max} {threads_max}");
        }
    }
}
