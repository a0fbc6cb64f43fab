//! Detects a restic run that has stopped moving data, for example because its storage hangs.
//!
//! restic's own progress reports are unsuitable for this. Only `backup` has them in every version, and on a slow link
//! they do not advance while a pack file is being transferred. This module uses the kernel's counters instead, which
//! include every byte that a process reads or writes.

use std::{
    fs,
    future::pending,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::{task::spawn_blocking, time::sleep};

/// A run that moves less than this within its time limit is stalled. Refreshing a lock takes a few KiB.
const PROGRESS_BYTES_MIN: u64 = 64 << 10;

/// The number of samples within the time limit. An abort can be late by up to one sampling interval.
const SAMPLES: u32 = 24;

/// The kernel's I/O counters for one or more processes.
#[derive(Clone, Copy, Debug, Default)]
struct Counters {
    /// The bytes that passed through system calls.
    transferred: u64,
    /// The bytes that were read from disks. This covers a walk over files that have not changed.
    read_from_disk: u64,
    major_faults: u64,
}

impl Counters {
    fn read(pid: u32) -> Option<Self> {
        let io = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
        let counter = |name: &str| io.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        Some(Self {
            transferred: counter("rchar: ")?.saturating_add(counter("wchar: ")?),
            read_from_disk: counter("read_bytes: ")?,
            major_faults: stat.rsplit_once(") ")?.1.split(' ').nth(9)?.parse().ok()?,
        })
    }

    const fn plus(self, other: Self) -> Self {
        Self {
            transferred: self.transferred.saturating_add(other.transferred),
            read_from_disk: self.read_from_disk.saturating_add(other.read_from_disk),
            major_faults: self.major_faults.saturating_add(other.major_faults),
        }
    }

    /// The bytes of progress between two samples.
    ///
    /// Under memory pressure, the host evicts an idle restic's pages, and restic then rereads its own code from disk.
    /// The kernel does not count those bytes separately, so disk reads are ignored in any interval with a major page
    /// fault.
    const fn progress_since(self, before: Self) -> u64 {
        let transferred = self.transferred.abs_diff(before.transferred);
        if self.major_faults != before.major_faults {
            return transferred;
        }
        transferred.saturating_add(self.read_from_disk.abs_diff(before.read_from_disk))
    }
}

/// Returns a process and its descendants, because `restic` may be a wrapper script that starts the real program.
fn process_tree(pid: u32) -> Vec<u32> {
    let mut parents = Vec::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(process) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        let stat = fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
        let parent = stat.rsplit_once(") ").and_then(|(_, rest)| rest.split(' ').nth(1)?.parse::<u32>().ok());
        parents.push((process, parent));
    }
    let mut family = vec![pid];
    let mut next = 0;
    while let Some(member) = family.get(next).copied() {
        family.extend(parents.extract_if(.., |(_, parent)| *parent == Some(member)).map(|(child, _)| child));
        next += 1;
    }
    family
}

fn process_tree_counters(pid: u32) -> Option<Counters> {
    Some(process_tree(pid).into_iter().skip(1).filter_map(Counters::read).fold(Counters::read(pid)?, Counters::plus))
}

/// Returns once the process has made no progress for `limit`. `printed` counts its output, which is not progress.
pub(super) async fn stalled(pid: u32, printed: &AtomicU64, limit: Duration) {
    let mut before = Counters::default();
    let mut moved = 0_u64;
    let mut idle_samples = 0;
    while idle_samples < SAMPLES {
        sleep(limit / SAMPLES).await;
        let Ok(Some(mut counters)) = spawn_blocking(move || process_tree_counters(pid)).await else {
            tracing::warn!(pid, "restic's I/O counters are unreadable, so this run is not aborted if it stalls");
            return pending().await;
        };
        counters.transferred = counters.transferred.saturating_sub(printed.load(Ordering::Relaxed));
        moved = moved.saturating_add(counters.progress_since(before));
        before = counters;
        if moved >= PROGRESS_BYTES_MIN {
            moved = 0;
            idle_samples = 0;
        } else {
            idle_samples += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::{process::Command, time::timeout};

    use super::*;

    /// The counters of restic 0.14 during an upload to a frozen server, on a host that was short of memory.
    #[test]
    fn paging_in_the_program_is_not_progress() {
        let before = Counters { transferred: 85_305_762, read_from_disk: 110_592, major_faults: 0 };
        let paged_in = Counters { read_from_disk: 847_872, major_faults: 2, ..before };
        assert_eq!(paged_in.progress_since(before), 0);
        let walked = Counters { major_faults: 0, ..paged_in };
        assert!(walked.progress_since(before) >= PROGRESS_BYTES_MIN);
    }

    #[tokio::test]
    async fn only_a_process_that_moves_no_data_is_stalled() {
        let limit = Duration::from_millis(800);
        // The second script does its work in a child process, like a wrapper script.
        for (script, wait, expected) in
            [("exec sleep 60", 30, true), ("timeout 3 cat /dev/zero >/dev/null; :", 2, false)]
        {
            let child = Command::new("sh").args(["-c", script]).kill_on_drop(true).spawn().unwrap();
            let printed = AtomicU64::new(0);
            let watched = timeout(Duration::from_secs(wait), stalled(child.id().unwrap(), &printed, limit)).await;
            assert_eq!(watched.is_ok(), expected, "{script}");
        }
    }
}
