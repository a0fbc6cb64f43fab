//! A cgroup v2 contains all processes of a replica, limits them, and stops them at once.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use postroad_actors::ports::replica::HostUsage;
use postroad_cluster::workload::record::Limits;
use rustix::process::{Pid, getpid};

use super::{
    activation,
    process::{is_busy, resident_bytes},
};

/// The group of keepers, since a group with limits below it may hold no process itself. It stays when it is empty: no
/// process can remove the group that it is in.
const KEEPERS: &str = "postroad-keepers";

/// The kernel's period for CPU time, in microseconds.
const CPU_PERIOD: u32 = 100_000;

/// A group of our own.
#[derive(Debug)]
pub(super) struct Cgroup {
    path: PathBuf,
}

/// Where cgroup v2 is mounted.
pub(super) fn root() -> Option<PathBuf> {
    let mounts = fs::read_to_string("/proc/thread-self/mountinfo").ok()?;
    mounts.lines().find(|line| line.contains(" - cgroup2 "))?.split(' ').nth(4).map(PathBuf::from)
}

/// Whether version 1 has the controllers, and version 2 is mounted beside it.
pub(super) fn is_hybrid() -> bool {
    Path::new("/sys/fs/cgroup/unified/cgroup.procs").exists()
}

/// The group of version 2 below [`root`], from the text of a `/proc/PID/cgroup`.
pub(super) fn unified_path(groups: &str) -> Option<&str> {
    groups.lines().find_map(|line| line.strip_prefix("0::/"))
}

/// The groups that this process is in, the outermost first.
fn surrounding() -> Vec<PathBuf> {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let Some(mut path) = root() else { return Vec::new() };
    let Some(own) = unified_path(&groups) else { return Vec::new() };
    let mut found = vec![path.clone()];
    for part in own.split('/').filter(|part| !part.is_empty()) {
        path.push(part);
        found.push(path.clone());
    }
    found
}

/// Where a keeper may create cgroups, best place first. A keeper started by systemd stays in its unit's cgroup, since
/// all others belong to systemd. Any other keeper goes as far outside the node's cgroup as it may, so that it survives
/// when a service manager stops that cgroup.
fn parents() -> Vec<PathBuf> {
    let mut groups = surrounding();
    if activation::is_configured() {
        groups.pop_if(|group| group.ends_with(KEEPERS));
        return Vec::from_iter(groups.pop());
    }
    groups
}

fn create(name: &str) -> io::Result<PathBuf> {
    let mut result = Err(io::Error::new(io::ErrorKind::Unsupported, "cgroup v2 is not mounted"));
    for parent in parents() {
        let path = parent.join(name);
        result = match fs::create_dir(&path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => return Ok(path),
        };
    }
    result
}

/// Moves this process out of the group in which it was started.
///
/// # Errors
/// Where the host does not allow it.
pub(super) fn leave_node() -> io::Result<()> {
    Cgroup { path: create(KEEPERS)? }.add(getpid())
}

impl Cgroup {
    /// Creates a group.
    pub(super) fn new(name: &str) -> io::Result<Self> {
        Ok(Self { path: create(name)? })
    }

    /// Creates the group at that path, and those around it.
    pub(super) fn make(path: &Path) -> io::Result<Self> {
        fs::create_dir_all(path).map(|()| Self::at(path.to_owned()))
    }

    /// Moves a process into it.
    pub(super) fn add(&self, process: Pid) -> io::Result<()> {
        fs::write(self.path.join("cgroup.procs"), process.as_raw_nonzero().to_string())
    }

    /// The group at that path.
    pub(super) const fn at(path: PathBuf) -> Self {
        Self { path }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Sets the limits for which this host has controllers here, and returns those.
    pub(super) fn limit(&self, wanted: Limits) -> Limits {
        let set = |controller: &str, file: &str, value: String| {
            // Enabled for the groups beside this one too, which changes nothing for them.
            let enabled = self.path.with_file_name("cgroup.subtree_control");
            let _ = fs::write(enabled, format!("+{controller}"));
            fs::write(self.path.join(file), value).is_ok()
        };
        let quota = |percent: u32| format!("{} {CPU_PERIOD}", u64::from(percent) * u64::from(CPU_PERIOD) / 100);
        let memory_bytes = wanted.memory_bytes.filter(|bytes| set("memory", "memory.max", bytes.to_string()));
        if memory_bytes.is_some() {
            // Otherwise it would swap at its limit. The file is missing where the kernel does not count swap.
            set("memory", "memory.swap.max", "0".to_owned());
            // Otherwise the kernel would kill one process, and the rest would go on without it.
            set("memory", "memory.oom.group", "1".to_owned());
        }
        Limits {
            memory_bytes,
            cpu_percent: wanted.cpu_percent.filter(|percent| set("cpu", "cpu.max", quota(*percent))),
            // One of them is the first process, which is ours.
            tasks: wanted.tasks.filter(|tasks| set("pids", "pids.max", (u64::from(*tasks) + 1).to_string())),
        }
    }

    /// The same for a group two levels below the root, whose parent may have no controllers yet.
    pub(super) fn limit_nested(&self, wanted: Limits) {
        let Some(parent) = self.path.parent() else { return };
        for (controller, _) in needs(wanted) {
            let _ = fs::write(parent.with_file_name("cgroup.subtree_control"), format!("+{controller}"));
        }
        self.limit(wanted);
    }

    /// Whether it has a limit of each kind that is wanted, whoever has set it.
    pub(super) fn has_limits(&self, wanted: Limits) -> bool {
        needs(wanted)
            .all(|(_, file)| fs::read_to_string(self.path.join(file)).is_ok_and(|value| !value.starts_with("max")))
    }

    /// Whether it is proved that no process is in it or in a group below it.
    pub(super) fn is_empty(&self) -> bool {
        match fs::read_to_string(self.path.join("cgroup.events")) {
            Ok(events) => events.lines().any(|line| line == "populated 0"),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// The processes in it and in the groups below it.
    pub(super) fn processes(&self) -> Vec<i32> {
        let own = fs::read_to_string(self.path.join("cgroup.procs")).unwrap_or_default();
        let below = groups_in(&self.path).flat_map(|path| Self::at(path).processes());
        own.lines().filter_map(|pid| pid.parse().ok()).chain(below).collect()
    }

    pub(super) fn freeze(&self, is_frozen: bool) -> io::Result<()> {
        fs::write(self.path.join("cgroup.freeze"), if is_frozen { "1" } else { "0" })
    }

    pub(super) fn is_frozen(&self) -> bool {
        fs::read_to_string(self.path.join("cgroup.freeze")).is_ok_and(|value| value.trim() == "1")
    }

    /// Whether no thread in it or below it can run. The kernel calls a group frozen when either its own threads or the
    /// groups below it are, so each group is asked.
    pub(super) fn stands_still(&self) -> bool {
        let read = |file: &str| fs::read_to_string(self.path.join(file));
        let (Ok(threads), Ok(entries)) = (read("cgroup.threads"), fs::read_dir(&self.path)) else {
            return self.is_empty();
        };
        let directories = entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        let inner: Vec<Self> = directories.map(|entry| Self::at(entry.path())).collect();
        let is_frozen = || {
            read("cgroup.events").is_ok_and(|events| events.lines().any(|line| line == "frozen 1"))
                && (inner.is_empty() || !threads.lines().filter_map(|id| id.parse().ok()).any(is_busy))
        };
        (threads.is_empty() || is_frozen() || self.is_paused_in_version_1()) && inner.iter().all(Self::stands_still)
    }

    /// Where both versions are mounted, `docker pause` uses the first. Its threads then never reach the second's freezer.
    fn is_paused_in_version_1(&self) -> bool {
        let Ok(name) = self.path.strip_prefix("/sys/fs/cgroup/unified") else { return false };
        let state = fs::read_to_string(Path::new("/sys/fs/cgroup/freezer").join(name).join("freezer.state"));
        state.is_ok_and(|state| state.trim() == "FROZEN")
    }

    /// The memory and the CPU time that all in it use together.
    pub(super) fn usage(&self) -> HostUsage {
        let read = |file: &str| fs::read_to_string(self.path.join(file)).ok();
        let stat = read("cpu.stat").unwrap_or_default();
        let micros = stat.lines().find_map(|line| line.strip_prefix("usage_usec ")?.parse().ok());
        // The kernel counts a group's memory only with the controller, which a hybrid host lacks, and which a group
        // without a limit may lack anywhere.
        let counted = read("memory.current").and_then(|bytes| bytes.trim().parse().ok());
        HostUsage {
            memory_bytes: counted.or_else(|| resident_bytes(&self.processes())),
            cpu: micros.map(Duration::from_micros),
        }
    }

    /// Whether the kernel has killed a process in it for lack of memory.
    pub(super) fn has_oom_kill(&self) -> bool {
        let events = fs::read_to_string(self.path.join("memory.events")).unwrap_or_default();
        events.lines().any(|line| line.strip_prefix("oom_kill ").is_some_and(|count| count != "0"))
    }

    /// Kills every process in the cgroup. Before Linux 5.14 this does nothing, and the end of the PID namespace kills
    /// them.
    pub(super) fn kill(&self) {
        let _ = fs::write(self.path.join("cgroup.kill"), "1");
    }

    /// Removes it with the groups that the replica has made in it; whether it is gone. The kernel removes no group that
    /// has a process, and lets none enter a removed one.
    pub(super) fn remove(&self) -> bool {
        remove(&self.path)
    }
}

/// The controller and the file of each limit that is set.
fn needs(limits: Limits) -> impl Iterator<Item = (&'static str, &'static str)> {
    let memory = limits.memory_bytes.map(|_| ("memory", "memory.max"));
    let cpu = limits.cpu_percent.map(|_| ("cpu", "cpu.max"));
    [memory, cpu, limits.tasks.map(|_| ("pids", "pids.max"))].into_iter().flatten()
}

/// The groups directly below one. A group has dozens of files, whose types come with their names.
fn groups_in(path: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path())
}

fn remove(path: &Path) -> bool {
    match fs::remove_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {}
        _ => return true,
    }
    for group in groups_in(path) {
        remove(&group);
    }
    fs::remove_dir(path).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_written_as_the_kernel_reads_them() {
        let directory = tempfile::tempdir().unwrap();
        let group = Cgroup::at(directory.path().join("replica"));
        let wanted = Limits { memory_bytes: Some(64 << 20), cpu_percent: Some(150), tasks: Some(9) };
        assert_eq!(group.limit(wanted), Limits::default(), "there is no such group");
        fs::create_dir(group.path()).unwrap();
        assert_eq!(group.limit(Limits { cpu_percent: None, ..wanted }), Limits { cpu_percent: None, ..wanted });
        fs::write(group.path().join("cpu.max"), "max 100000\n").unwrap();
        assert!(group.has_limits(Limits { cpu_percent: None, ..wanted }) && !group.has_limits(wanted));
        assert_eq!(group.limit(wanted), wanted);
        assert!(group.has_limits(wanted));
        let text = |file: &str| fs::read_to_string(group.path().join(file)).unwrap();
        assert_eq!((text("memory.max"), text("cpu.max")), ("67108864".to_owned(), "150000 100000".to_owned()));
        assert_eq!(text("pids.max"), "10", "the replica's first process is ours");
        assert_eq!((text("memory.swap.max"), text("memory.oom.group")), ("0".to_owned(), "1".to_owned()));
        for (kills, expected) in [(0, false), (10, true)] {
            let events = format!("max 7\noom 1\noom_kill {kills}\noom_group_kill 0\n");
            fs::write(group.path().join("memory.events"), events).unwrap();
            assert_eq!(group.has_oom_kill(), expected);
        }
        assert_eq!(group.usage(), HostUsage::default());
        fs::write(group.path().join("cgroup.procs"), format!("{}\n", std::process::id())).unwrap();
        assert!(group.usage().memory_bytes > Some(1 << 20), "without the controller, its processes are added up");
        fs::write(group.path().join("memory.current"), "4096\n").unwrap();
        fs::write(group.path().join("cpu.stat"), "usage_usec 1500000\nuser_usec 1\n").unwrap();
        let used = HostUsage { memory_bytes: Some(4_096), cpu: Some(Duration::from_millis(1_500)) };
        assert_eq!(group.usage(), used);
    }
}
