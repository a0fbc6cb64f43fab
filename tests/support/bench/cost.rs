//! Reads the CPU time and memory usage of processes from `/proc`.

use std::{collections::BTreeMap, fs};

/// Linux reports hundredths of a second on every architecture that we build for, regardless of its tick rate.
const TICKS_PER_SECOND: f64 = 100.0;

/// CPU time of one process in `/proc/PID/stat`.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Stat {
    parent: u32,
    /// User and system time in ticks, including that of reaped children.
    ticks: u64,
}

/// The user and system CPU seconds that these processes and their descendants have used, including reaped descendants.
/// A listed process that has exited counts as zero, so only compare readings taken while all of them are running.
pub fn cpu_seconds(pids: &[u32]) -> f64 {
    let all = all();
    let family: Vec<u32> = all.keys().copied().filter(|pid| descends(&all, *pid, pids)).collect();
    family.iter().map(|pid| all[pid].ticks as f64 / TICKS_PER_SECOND).sum()
}

/// Like [`cpu_seconds`], but uses the scheduler's statistics, which are exact. Threads that have exited are not
/// counted.
pub fn exact_cpu_seconds(pids: &[u32]) -> f64 {
    let all = all();
    let family = all.keys().filter(|pid| descends(&all, **pid, pids));
    let tasks = family.filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok()).flatten().flatten();
    let nanoseconds = tasks.filter_map(|task| {
        let text = fs::read_to_string(task.path().join("schedstat")).ok()?;
        text.split_whitespace().next()?.parse::<u64>().ok()
    });
    nanoseconds.sum::<u64>() as f64 / 1e9
}

/// Resident memory of these processes and their descendants, in bytes.
pub fn resident_bytes(pids: &[u32]) -> u64 {
    memory(pids, "VmRSS:")
}

/// Like [`resident_bytes`], but without file-backed pages such as the binary, which are shared and can be evicted.
pub fn own_bytes(pids: &[u32]) -> u64 {
    memory(pids, "RssAnon:")
}

fn memory(pids: &[u32], field: &str) -> u64 {
    let all = all();
    all.keys().filter(|pid| descends(&all, **pid, pids)).filter_map(|pid| status_bytes(*pid, field)).sum()
}

fn all() -> BTreeMap<u32, Stat> {
    let entries = fs::read_dir("/proc").expect("failed to read /proc");
    let pids = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    pids.filter_map(|pid| Some((pid, parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)?))).collect()
}

/// Whether `pid` is one of `ancestors` or descends from one.
fn descends(all: &BTreeMap<u32, Stat>, mut pid: u32, ancestors: &[u32]) -> bool {
    // The parent chain is not read atomically, so the loop is bounded in case it contains a cycle.
    for _ in 0..64 {
        if ancestors.contains(&pid) {
            return true;
        }
        match all.get(&pid) {
            Some(stat) if stat.parent != 0 => pid = stat.parent,
            _ => return false,
        }
    }
    false
}

/// Parses `/proc/PID/stat`. The process name is in parentheses and may contain any character.
fn parse(line: &str) -> Option<Stat> {
    let fields: Vec<&str> = line.get(line.rfind(')')? + 1..)?.split_whitespace().collect();
    let ticks = fields.get(11..15)?.iter().map(|field| field.parse::<u64>().ok()).sum::<Option<u64>>()?;
    Some(Stat { parent: fields.get(1)?.parse().ok()?, ticks })
}

fn status_bytes(pid: u32, field: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}
