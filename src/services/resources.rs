//! Measures the CPU, memory and file descriptors that this process has left, for the relay (RP-20). A value that cannot
//! be read counts as plentiful, so that an unusual host does not reject connections because of it. This module also
//! measures the entire host for replica placement.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use postroad_actors::ports::resources::ResourceMeter;
use postroad_cluster::{
    limits::{RESOURCES_INTERVAL, SHORTAGE_CPU_WINDOW},
    relays::shedding::{Resources, Supply},
    workload::view::{Amount, Capacity},
};
use postroad_core::time::MonotonicTime;
use rustix::{
    io::Errno,
    process::{Resource, getrlimit},
    thread::sched_getaffinity,
    time::{ClockId, clock_gettime},
};

/// An average over a longer window does not reflect the current load.
const CPU_WINDOW_MAX: Duration = Duration::from_secs(30);

/// The number of free file descriptors below which a failed health check is blamed on this node. A check needs one or
/// two. The margin covers those that were closed since the check failed.
const CHECK_DESCRIPTORS: usize = 16;

/// The `memory.stat` fields for the page cache and the dentry and inode caches. They count as free memory, because they
/// eventually grow to fill any limit.
const CACHES: [&str; 3] = ["active_file", "inactive_file", "slab_reclaimable"];

#[derive(Debug, Default)]
pub struct SystemResources(Mutex<Measurements>);

#[derive(Debug, Default)]
struct Measurements {
    last: Option<MonotonicTime>,
    /// The start of the current averaging window, and the process's CPU time at that point.
    window: Option<(MonotonicTime, Duration)>,
    cpu_percent: u8,
}

impl ResourceMeter for SystemResources {
    fn measure(&self, now: MonotonicTime) -> Option<Resources> {
        // Do not make a request wait for a measurement that is already in progress.
        let mut known = self.0.try_lock().ok()?;
        if known.last.is_some_and(|last| now.duration_since(last) < RESOURCES_INTERVAL) {
            return None;
        }
        known.last = Some(now);
        let groups = cgroups(Path::new("/sys/fs/cgroup"), &text("/proc/self/cgroup"));
        let cpu_time = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        let processors = sched_getaffinity(None).map_or(f64::INFINITY, |set| set.count().into());
        Some(Resources {
            cpu_percent: known.cpu_percent(now, cpu_time, processors.min(cpu_quota(&groups))),
            memory_bytes: memory(&text("/proc/meminfo"), &groups),
            descriptors: descriptors(),
        })
    }

    fn host(&self) -> Option<Capacity> {
        let [meminfo, stat, loadavg] = ["/proc/meminfo", "/proc/stat", "/proc/loadavg"].map(text);
        host(&meminfo, &stat, &loadavg, &[PathBuf::from("/sys/fs/cgroup")])
    }

    fn is_out_of_descriptors(&self) -> bool {
        let opened: io::Result<Vec<_>> = (0..CHECK_DESCRIPTORS).map(|_| fs::File::open("/")).collect();
        opened.is_err_and(|error| matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)))
    }

    fn resident_bytes(&self) -> Option<u64> {
        field(&text("/proc/self/status"), "VmRSS:").map(|kibibytes| kibibytes << 10)
    }
}

impl Measurements {
    fn cpu_percent(&mut self, now: MonotonicTime, cpu_time: Duration, processors: f64) -> u8 {
        let (started, before) = *self.window.get_or_insert((now, cpu_time));
        let took = now.duration_since(started);
        if took >= SHORTAGE_CPU_WINDOW {
            let share = cpu_time.saturating_sub(before).div_duration_f64(took) / processors;
            self.cpu_percent = if took > CPU_WINDOW_MAX { 0 } else { (share * 100.0).round().min(100.0) as u8 };
            self.window = Some((now, cpu_time));
        }
        self.cpu_percent
    }
}

fn text(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Parses the number that follows `name` at the start of a line.
fn field(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines.find_map(|mut words| if words.next()? == name { words.next()?.parse().ok() } else { None })
}

/// Returns the directories of the process's v2 cgroup and its ancestors, because each may have limits.
fn cgroups(root: &Path, listed: &str) -> Vec<PathBuf> {
    let own = listed.lines().find_map(|line| line.strip_prefix("0::/")).map(Path::new);
    own.into_iter().flat_map(Path::ancestors).map(|group| root.join(group)).collect()
}

/// Returns the number of CPUs that the most restrictive cgroup allows.
fn cpu_quota(groups: &[PathBuf]) -> f64 {
    let quota = |group: &PathBuf| {
        let limit = text(group.join("cpu.max"));
        let (quota, period) = limit.trim().split_once(' ')?;
        Some(quota.parse::<f64>().ok()? / period.parse::<f64>().ok()?)
    };
    groups.iter().filter_map(quota).fold(f64::INFINITY, f64::min)
}

/// Returns the memory of the host or the cgroup that has the least available. Caches count as available, because the
/// kernel reclaims them first.
fn memory(meminfo: &str, groups: &[PathBuf]) -> Supply {
    let kibibytes = field(meminfo, "MemAvailable:").zip(field(meminfo, "MemTotal:"));
    let host_supply = kibibytes.map(|(left, total)| Supply { left: left << 10, total: total << 10 });
    let cgroup_supply = |group: &PathBuf| {
        let number = |name: &str| text(group.join(name)).trim().parse::<u64>().ok();
        let total = number("memory.max")?;
        let used = number("memory.current")?;
        let stat = text(group.join("memory.stat"));
        let cached = CACHES.iter().filter_map(|name| field(&stat, name)).reduce(u64::saturating_add)?;
        Some(Supply { left: total.saturating_sub(used.saturating_sub(cached)), total })
    };
    groups.iter().filter_map(cgroup_supply).chain(host_supply).min_by_key(|supply| supply.left).unwrap_or_default()
}

/// Measures the host's capacity. Replicas run outside the node's own cgroup, so only the `root` cgroup applies, which
/// has limits if the host is a container. The five-minute load average is used because replicas are long-lived.
fn host(meminfo: &str, stat: &str, loadavg: &str, root: &[PathBuf]) -> Option<Capacity> {
    let Supply { left, total } = memory(meminfo, root);
    let processors = stat.lines().filter(|line| line.starts_with("cpu") && !line.starts_with("cpu ")).count() as f64;
    let load = loadavg.split_whitespace().nth(1)?.parse::<f64>().ok()?;
    let percent = processors.min(cpu_quota(root)) * 100.0;
    (total > 0 && processors > 0.0).then(|| Capacity {
        total: Amount { memory_bytes: total, cpu_percent: percent as u64 },
        taken: Amount { memory_bytes: total.saturating_sub(left), cpu_percent: (load / processors * percent) as u64 },
    })
}

fn descriptors() -> Supply {
    let Some(total) = getrlimit(Resource::Nofile).current else { return Supply::default() };
    match open_descriptors(total) {
        Ok(open) => Supply { left: total.saturating_sub(open), total },
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => {
            Supply { left: 0, total }
        }
        Err(_) => Supply::default(),
    }
}

/// Estimates the number of open descriptors. Counting many is slow, so the size of the descriptor table is used instead
/// while it is far below the limit.
fn open_descriptors(limit: u64) -> io::Result<u64> {
    match field(&fs::read_to_string("/proc/self/status")?, "FDSize:") {
        Some(table) if table <= limit / 2 => Ok(table),
        _ => Ok(fs::read_dir("/proc/self/fd")?.count() as u64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> MonotonicTime {
        MonotonicTime::ZERO.saturating_add(Duration::from_secs(seconds))
    }

    #[test]
    fn parses_host_memory_cpus_and_load() {
        let meminfo = "MemTotal: 100 kB\nMemAvailable: 30 kB\n";
        let stat = "cpu  1\ncpu0 1\ncpu1 1\nintr 7\n";
        let load = "9.00 0.50 0.10 1/80 7\n";
        let [total, taken] =
            [(100 << 10, 200), (70 << 10, 50)].map(|(memory_bytes, cpu_percent)| Amount { memory_bytes, cpu_percent });
        assert_eq!(host(meminfo, stat, load, &[]), Some(Capacity { total, taken }));
        assert_eq!([host("", stat, load, &[]), host(meminfo, "", load, &[]), host(meminfo, stat, "", &[])], [None; 3]);
    }

    #[test]
    fn this_process_is_measured_once_a_second() {
        let meter = SystemResources::default();
        let Resources { memory_bytes, descriptors, .. } = meter.measure(at(1)).unwrap();
        for supply in [memory_bytes, descriptors] {
            assert!((1..supply.total).contains(&supply.left), "{supply:?}");
        }
        assert_eq!((meter.measure(at(1)), meter.measure(at(2)).is_some()), (None, true));
        assert!(open_descriptors(0).unwrap() >= 3, "the standard streams are counted");
        assert!(meter.resident_bytes() > Some(1 << 20), "{:?}", meter.resident_bytes());
    }

    #[test]
    fn cpu_usage_is_averaged_over_recent_seconds() {
        let mut known = Measurements::default();
        let used = [(0, 0), (4, 8), (5, 9), (6, 9), (10, 10), (100, 190)];
        let found = used.map(|(second, cpu)| known.cpu_percent(at(second), Duration::from_secs(cpu), 2.0));
        assert_eq!(found, [0, 0, 90, 90, 10, 0]);
    }

    #[test]
    fn uses_strictest_cgroup_limit_and_counts_cache_as_free() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("slice/unit")).unwrap();
        for (name, content) in [
            ("slice/cpu.max", "50000 100000\n"),
            ("slice/memory.max", "10000\n"),
            ("slice/memory.current", "9900\n"),
            ("slice/memory.stat", "anon 9000\ninactive_file 300\nactive_file 400\nslab_reclaimable 100\n"),
            ("slice/unit/cpu.max", "max 100000\n"),
            ("slice/unit/memory.max", "max\n"),
            ("slice/unit/memory.current", "50\n"),
        ] {
            fs::write(root.path().join(name), content).unwrap();
        }
        let groups = cgroups(root.path(), "1:name=systemd:/other\n0::/slice/unit\n");
        let meminfo = "MemTotal:  100 kB\nMemFree:  1 kB\nMemAvailable:  50 kB\n";
        assert_eq!(memory(meminfo, &groups), Supply { left: 900, total: 10_000 });
        fs::remove_file(root.path().join("slice/memory.stat")).unwrap();
        assert_eq!(memory("", &groups), Supply::default(), "a full cgroup is meaningless without its cache size");
        assert_eq!(memory(meminfo, &[]), Supply { left: 50 << 10, total: 100 << 10 });
        assert_eq!((cpu_quota(&groups).to_string(), memory("", &[])), ("0.5".to_owned(), Supply::default()));
    }
}
