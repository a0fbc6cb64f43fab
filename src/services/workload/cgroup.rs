//! Manages the v2 cgroups that contain a replica's processes, limit their resources, and kill them all together.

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

/// The leaf cgroup for keepers. It is needed because a cgroup that enables controllers for its children cannot contain
/// processes itself. It is never removed, because a process cannot remove its own cgroup.
const KEEPERS: &str = "postroad-keepers";

/// The CPU bandwidth period, in microseconds.
const CPU_PERIOD: u32 = 100_000;

/// A cgroup that Postroad manages.
#[derive(Debug)]
pub(super) struct Cgroup {
    path: PathBuf,
}

/// Returns the mount point of cgroup v2.
pub(super) fn root() -> Option<PathBuf> {
    let mounts = fs::read_to_string("/proc/thread-self/mountinfo").ok()?;
    mounts.lines().find(|line| line.contains(" - cgroup2 "))?.split(' ').nth(4).map(PathBuf::from)
}

/// Returns whether the host uses the hybrid layout, in which v1 has the controllers and v2 is mounted alongside it.
pub(super) fn is_hybrid() -> bool {
    Path::new("/sys/fs/cgroup/unified/cgroup.procs").exists()
}

/// Extracts the v2 cgroup path, relative to [`root`], from the content of `/proc/PID/cgroup`.
pub(super) fn unified_path(groups: &str) -> Option<&str> {
    groups.lines().find_map(|line| line.strip_prefix("0::/"))
}

/// Returns this process's cgroup and its ancestors, outermost first.
fn own_ancestry() -> Vec<PathBuf> {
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

/// Returns the cgroups under which a keeper may create its own, in order of preference. A keeper that systemd started
/// stays in its unit's cgroup, because systemd owns all the others. Any other keeper moves as far out of the node's
/// cgroup as it can, so that it survives when a service manager stops that cgroup.
fn parents() -> Vec<PathBuf> {
    let mut groups = own_ancestry();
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

/// Moves this process out of the cgroup that it was started in.
///
/// # Errors
/// Fails if the host does not allow the move.
pub(super) fn leave_node() -> io::Result<()> {
    Cgroup { path: create(KEEPERS)? }.add(getpid())
}

impl Cgroup {
    /// Creates a cgroup under the first parent that allows it.
    pub(super) fn new(name: &str) -> io::Result<Self> {
        Ok(Self { path: create(name)? })
    }

    /// Creates the cgroup at `path`, including any missing parents.
    pub(super) fn make(path: &Path) -> io::Result<Self> {
        fs::create_dir_all(path).map(|()| Self::at(path.to_owned()))
    }

    /// Moves a process into this cgroup.
    pub(super) fn add(&self, process: Pid) -> io::Result<()> {
        fs::write(self.path.join("cgroup.procs"), process.as_raw_nonzero().to_string())
    }

    /// Refers to the cgroup at `path` without creating it.
    pub(super) const fn at(path: PathBuf) -> Self {
        Self { path }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Applies the limits whose controllers are available here, and returns the limits that took effect.
    pub(super) fn limit(&self, limits: Limits) -> Limits {
        let set = |controller: &str, file: &str, value: String| {
            // This also enables the controller for sibling cgroups, which does not affect them.
            let enabled = self.path.with_file_name("cgroup.subtree_control");
            let _ = fs::write(enabled, format!("+{controller}"));
            fs::write(self.path.join(file), value).is_ok()
        };
        let quota = |percent: u32| format!("{} {CPU_PERIOD}", u64::from(percent) * u64::from(CPU_PERIOD) / 100);
        let memory_bytes = limits.memory_bytes.filter(|bytes| set("memory", "memory.max", bytes.to_string()));
        if memory_bytes.is_some() {
            // Disable swap, so that a replica at its memory limit does not start swapping. The file does not exist if
            // swap accounting is off.
            set("memory", "memory.swap.max", "0".to_owned());
            // Otherwise the OOM killer would kill a single process and leave the rest running without it.
            set("memory", "memory.oom.group", "1".to_owned());
        }
        Limits {
            memory_bytes,
            cpu_percent: limits.cpu_percent.filter(|percent| set("cpu", "cpu.max", quota(*percent))),
            // Allow one extra task for the first process, which is Postroad's own.
            tasks: limits.tasks.filter(|tasks| set("pids", "pids.max", (u64::from(*tasks) + 1).to_string())),
        }
    }

    /// Like [`Self::limit`], for a cgroup two levels below the root whose parent may not have any controllers yet.
    pub(super) fn limit_nested(&self, limits: Limits) {
        let Some(parent) = self.path.parent() else { return };
        for (controller, _) in needs(limits) {
            let _ = fs::write(parent.with_file_name("cgroup.subtree_control"), format!("+{controller}"));
        }
        self.limit(limits);
    }

    /// Returns whether the cgroup has a limit of every kind in `limits`, regardless of who set it.
    pub(super) fn has_limits(&self, limits: Limits) -> bool {
        needs(limits)
            .all(|(_, file)| fs::read_to_string(self.path.join(file)).is_ok_and(|value| !value.starts_with("max")))
    }

    /// Returns `true` only if it is certain that this cgroup and its descendants contain no process.
    pub(super) fn is_empty(&self) -> bool {
        match fs::read_to_string(self.path.join("cgroup.events")) {
            Ok(events) => events.lines().any(|line| line == "populated 0"),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Lists the processes in this cgroup and its descendants.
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

    /// Returns whether every thread in this cgroup and its descendants is frozen. Each cgroup is checked separately,
    /// because the kernel can report a cgroup as frozen when only its own threads, or only its descendants, are frozen.
    pub(super) fn is_fully_frozen(&self) -> bool {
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
        (threads.is_empty() || is_frozen() || self.is_paused_in_version_1()) && inner.iter().all(Self::is_fully_frozen)
    }

    /// Returns whether the cgroup is frozen in the v1 hierarchy. On a hybrid host, `docker pause` uses the v1 freezer,
    /// and the v2 freezer never reports such threads as frozen.
    fn is_paused_in_version_1(&self) -> bool {
        let Ok(name) = self.path.strip_prefix("/sys/fs/cgroup/unified") else { return false };
        let state = fs::read_to_string(Path::new("/sys/fs/cgroup/freezer").join(name).join("freezer.state"));
        state.is_ok_and(|state| state.trim() == "FROZEN")
    }

    /// Returns the total memory and CPU time that the cgroup's processes use.
    pub(super) fn usage(&self) -> HostUsage {
        let read = |file: &str| fs::read_to_string(self.path.join(file)).ok();
        let stat = read("cpu.stat").unwrap_or_default();
        let micros = stat.lines().find_map(|line| line.strip_prefix("usage_usec ")?.parse().ok());
        // Memory accounting needs the memory controller. A hybrid host does not have it in v2, and on any host it may
        // be disabled for a cgroup without a limit.
        let counted = read("memory.current").and_then(|bytes| bytes.trim().parse().ok());
        HostUsage {
            memory_bytes: counted.or_else(|| resident_bytes(&self.processes())),
            cpu: micros.map(Duration::from_micros),
        }
    }

    /// Returns whether the OOM killer has killed a process in this cgroup.
    pub(super) fn has_oom_kill(&self) -> bool {
        let events = fs::read_to_string(self.path.join("memory.events")).unwrap_or_default();
        events.lines().any(|line| line.strip_prefix("oom_kill ").is_some_and(|count| count != "0"))
    }

    /// Kills every process in the cgroup. Before Linux 5.14 this has no effect, and the processes are instead killed
    /// when their PID namespace is torn down.
    pub(super) fn kill(&self) {
        let _ = fs::write(self.path.join("cgroup.kill"), "1");
    }

    /// Removes the cgroup and any child cgroups that the replica created, and returns whether it is gone. The kernel
    /// never removes a cgroup that contains a process, and no process can join a removed cgroup.
    pub(super) fn remove(&self) -> bool {
        remove(&self.path)
    }
}

/// Returns the controller and the control file for each limit that is set.
fn needs(limits: Limits) -> impl Iterator<Item = (&'static str, &'static str)> {
    let memory = limits.memory_bytes.map(|_| ("memory", "memory.max"));
    let cpu = limits.cpu_percent.map(|_| ("cpu", "cpu.max"));
    [memory, cpu, limits.tasks.map(|_| ("pids", "pids.max"))].into_iter().flatten()
}

/// Lists the direct children of a cgroup. A cgroup has dozens of files, so this uses the file types from the directory
/// listing instead of calling `stat` on each.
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
    fn writes_limits_in_kernel_format() {
        let directory = tempfile::tempdir().unwrap();
        let group = Cgroup::at(directory.path().join("replica"));
        let limits = Limits { memory_bytes: Some(64 << 20), cpu_percent: Some(150), tasks: Some(9) };
        assert_eq!(group.limit(limits), Limits::default(), "the cgroup does not exist");
        fs::create_dir(group.path()).unwrap();
        assert_eq!(group.limit(Limits { cpu_percent: None, ..limits }), Limits { cpu_percent: None, ..limits });
        fs::write(group.path().join("cpu.max"), "max 100000\n").unwrap();
        assert!(group.has_limits(Limits { cpu_percent: None, ..limits }) && !group.has_limits(limits));
        assert_eq!(group.limit(limits), limits);
        assert!(group.has_limits(limits));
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
        assert!(group.usage().memory_bytes > Some(1 << 20), "without the controller, the processes' usage is summed");
        fs::write(group.path().join("memory.current"), "4096\n").unwrap();
        fs::write(group.path().join("cpu.stat"), "usage_usec 1500000\nuser_usec 1\n").unwrap();
        let used = HostUsage { memory_bytes: Some(4_096), cpu: Some(Duration::from_millis(1_500)) };
        assert_eq!(group.usage(), used);
    }
}
