//! Finds the processes of a host among the descendants of its supervisor, and measures their CPU time.

use std::{
    collections::BTreeMap,
    fs,
    os::fd::OwnedFd,
    path::PathBuf,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::hosts::WAIT_TIMEOUT;
use rustix::{
    event::{PollFd, PollFlags, poll},
    process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal},
};

const MEASURE_FOR: Duration = Duration::from_secs(30);

pub(super) struct HostProcesses {
    /// The supervisor and its worker.
    pub(super) node: Vec<Pid>,
    /// Each keeper, and the first process between it and its replica.
    pub(super) keepers: Vec<Pid>,
    pub(super) replicas: Vec<Pid>,
}

impl HostProcesses {
    pub(super) fn below(supervisor: Pid) -> Self {
        let workers = children(&[supervisor]);
        let keepers = children(&workers);
        let first_processes = children(&keepers);
        let replicas = children(&first_processes);
        Self { node: [vec![supervisor], workers].concat(), keepers: [keepers, first_processes].concat(), replicas }
    }

    /// Opens pidfds for the keepers and replicas. Unlike a pid, a pidfd can never refer to another process.
    pub(super) fn open_sites(&self) -> Vec<OwnedFd> {
        let all = self.keepers.iter().chain(&self.replicas);
        all.filter_map(|pid| pidfd_open(*pid, PidfdFlags::empty()).ok()).collect()
    }
}

/// Signals the processes and waits for them to exit. Those that take too long are killed.
pub(super) fn end(handles: &[OwnedFd], signal: Signal) {
    for handle in handles {
        let _ = pidfd_send_signal(handle, signal);
    }
    let deadline = Instant::now() + WAIT_TIMEOUT;
    for handle in handles {
        let left = deadline.saturating_duration_since(Instant::now());
        let _ = poll(&mut [PollFd::new(handle, PollFlags::IN)], left.try_into().ok().as_ref());
        let _ = pidfd_send_signal(handle, Signal::KILL);
    }
}

/// The CPU usage of each group of processes in percent of one core, all measured over the same period.
///
/// A thread's `schedstat` disappears when it exits, and a worker's blocking threads exit after ten idle seconds. The
/// threads are therefore read every second, and each thread's last reading is used.
pub(super) fn cpu_percents<const N: usize>(groups: &[Vec<Pid>; N]) -> [f64; N] {
    let mut readings: BTreeMap<PathBuf, (usize, u64)> = BTreeMap::new();
    let mut read_nanoseconds = || {
        for (group, processes) in groups.iter().enumerate() {
            for thread in processes.iter().copied().flat_map(threads) {
                let text = fs::read_to_string(thread.join("schedstat")).unwrap_or_default();
                if let Some(nanoseconds) = text.split_whitespace().next() {
                    readings.insert(thread, (group, nanoseconds.parse().unwrap()));
                }
            }
        }
        let mut sums = [0_u64; N];
        for (group, nanoseconds) in readings.values() {
            sums[*group] += nanoseconds;
        }
        sums
    };
    let first = read_nanoseconds();
    let began = Instant::now();
    let mut last = first;
    while began.elapsed() < MEASURE_FOR {
        sleep(Duration::from_secs(1));
        last = read_nanoseconds();
    }
    let elapsed = began.elapsed().as_nanos() as f64;
    std::array::from_fn(|group| 100.0 * (last[group] - first[group]) as f64 / elapsed)
}

fn threads(process: Pid) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(format!("/proc/{}/task", process.as_raw_nonzero()));
    entries.into_iter().flatten().flatten().map(|entry| entry.path())
}

fn children(parents: &[Pid]) -> Vec<Pid> {
    let mut found = Vec::new();
    for thread in parents.iter().copied().flat_map(threads) {
        let list = fs::read_to_string(thread.join("children")).unwrap_or_default();
        found.extend(list.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)));
    }
    found
}
