//! Repeats a restic run after fixing the cause of its failure: a corrupt cache, a stale lock or a damaged index.

use std::time::Duration;

use postroad_cluster::workload::backup::{BackupCause, BackupError};
use postroad_core::time::WallTime;
use rustix::time::{ClockId, clock_gettime};

use super::{
    Call, Restic, WorkKind,
    causes::RunResult,
    integrity,
    output::{self, Listing},
};

/// restic considers a lock of this age stale without checking its process.
const LOCK_STALE_AFTER: Duration = Duration::from_mins(30);

/// Whether the host booted so recently that `restic unlock` is unsafe. restic tests a recent lock from its own host by
/// sending SIGHUP to the process id in the lock. After a reboot, that id may belong to another program.
fn has_just_booted() -> bool {
    let uptime = Duration::try_from(clock_gettime(ClockId::Boottime));
    uptime.is_ok_and(|uptime| uptime < LOCK_STALE_AFTER)
}

impl Restic {
    /// Runs a call once. Returns how it ended, and the last JSON document that it printed.
    async fn run_once(&self, call: &Call<'_>) -> Result<(RunResult, Vec<u8>), BackupError> {
        let mut response = Vec::new();
        let keep_document = |line: &[u8]| {
            if output::is_result_document(line) {
                response = line.to_vec();
            }
        };
        let ended = self.run(call, keep_document).await?;
        Ok((ended, response))
    }

    /// Runs a call, and repeats it if it has read a corrupt file from the cache, unless it stored a snapshot anyway.
    pub(super) async fn run_for_json(&self, call: &Call<'_>) -> Result<(RunResult, Vec<u8>), BackupError> {
        let (ended, response) = self.run_once(call).await?;
        if self.repair_cache(&ended).await && output::parse_backup(&response, WallTime(0)).is_none() {
            return self.run_once(call).await;
        }
        Ok((ended, response))
    }

    /// Runs a call. If the repository is locked, removes the stale locks of killed restic processes and retries once.
    pub(super) async fn run_past_stale_locks(&self, call: &Call<'_>) -> Result<(RunResult, Vec<u8>), BackupError> {
        let (ended, response) = self.run_for_json(call).await?;
        let is_locked = self.require_success(&ended).is_err_and(|error| error.cause == BackupCause::Locked);
        if !is_locked || has_just_booted() {
            return Ok((ended, response));
        }
        // `unlock` keeps every lock whose process may still be running. If it fails, the retry reports the lock.
        self.run_for_json(&Call::new(WorkKind::Brief, &["unlock"])).await?;
        self.run_for_json(call).await
    }

    /// Runs `restic backup`, and repeats it after rebuilding a corrupt index.
    pub(super) async fn run_backup(&self, call: &Call<'_>) -> Result<(RunResult, Vec<u8>), BackupError> {
        let (ended, response) = self.run_past_stale_locks(call).await?;
        if integrity::shows_corrupt_index(&ended) && self.repair_index(&ended).await? {
            return self.run_past_stale_locks(call).await;
        }
        Ok((ended, response))
    }

    /// Runs `restic ls`, and repeats it after repairing the cache or the index.
    pub(super) async fn run_listing(&self, call: &Call<'_>) -> Result<(RunResult, Listing), BackupError> {
        let mut listing = Listing::default();
        let mut ended = self.run(call, |line: &[u8]| listing.add(line)).await?;
        if self.repair_cache(&ended).await {
            listing = Listing::default();
            ended = self.run(call, |line: &[u8]| listing.add(line)).await?;
        }
        if self.repair_index(&ended).await? {
            listing = Listing::default();
            ended = self.run(call, |line: &[u8]| listing.add(line)).await?;
        }
        Ok((ended, listing))
    }

    /// Runs `restic restore`, and repeats it after repairing the cache or the index.
    pub(super) async fn run_restore(&self, call: &Call<'_>) -> Result<RunResult, BackupError> {
        let (mut ended, _) = self.run_for_json(call).await?;
        // restic looks up all blobs in the index before it writes a file, so the retry finds only empty directories.
        if self.repair_index(&ended).await? {
            (ended, _) = self.run_for_json(call).await?;
        }
        Ok(ended)
    }
}
