//! Detects a run of restic that has stopped moving data, as when its storage freezes.
//!
//! restic's own progress reports do not serve for this. Only `backup` has them in every version, and on a slow link they
//! stand still for as long as a pack file takes. The kernel counts every byte that a process reads or writes.

use std::{
    fs,
    future::pending,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::{task::spawn_blocking, time::sleep};

/// A run that moves less than this within its time limit is stalled. Refreshing a lock takes a few KiB.
const PROGRESS_BYTES_MIN: u64 = 64 << 10;

/// How often the counters are read within the time limit.
const SAMPLES: u32 = 4;

/// The bytes that a process has passed through system calls, and that it has had read from disks. The latter covers a
/// walk over files that have not changed.
fn moved_by(pid: u32) -> Option<u64> {
    let counters = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    let counters = counters.lines().filter_map(|line| line.split_once(": "));
    let wanted = counters.filter(|(name, _)| ["rchar", "wchar", "read_bytes"].contains(name));
    wanted.map(|(_, value)| value.parse::<u64>().ok()).sum()
}

/// The process with its descendants, because `restic` may be a script that starts the real program.
fn family_of(pid: u32) -> Vec<u32> {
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

fn moved_by_family(pid: u32) -> Option<u64> {
    let descendants: u64 = family_of(pid).into_iter().skip(1).filter_map(moved_by).sum();
    Some(moved_by(pid)?.saturating_add(descendants))
}

/// Returns once the process has made no progress for `limit`. `printed` counts its output, which is not progress.
pub(super) async fn stalled(pid: u32, printed: &AtomicU64, limit: Duration) {
    let mut at_last_progress = 0;
    let mut idle_samples = 0;
    while idle_samples < SAMPLES {
        sleep(limit / SAMPLES).await;
        let Ok(Some(moved)) = spawn_blocking(move || moved_by_family(pid)).await else {
            tracing::warn!(pid, "restic's I/O counters are unreadable, so this run is not aborted if it stalls");
            return pending().await;
        };
        let moved = moved.saturating_sub(printed.load(Ordering::Relaxed));
        if moved.abs_diff(at_last_progress) >= PROGRESS_BYTES_MIN {
            at_last_progress = moved;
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

    #[tokio::test]
    async fn only_a_process_that_moves_no_data_is_stalled() {
        let limit = Duration::from_millis(800);
        // The second process works only in its child, as a wrapper script does.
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
