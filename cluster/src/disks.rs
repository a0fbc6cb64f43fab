//! The usage of the disks that a node depends on, and the thresholds at which a disk counts as low on space or full.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    id::Name,
    limits::{DISK_FULL_BYTES, DISK_FULL_INODES, DISK_LOW_PERCENT, DISK_WORKLOADS_MAX, DISKS_MAX, REASON_BYTES_MAX},
    printable::shortened,
};

/// What a disk holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskRole {
    /// The node's data directory.
    Node,
    /// The container engine's images and containers.
    Engine,
    /// A volume or data directory of a workload.
    Data,
}

impl DiskRole {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Engine => "engine",
            Self::Data => "data",
        }
    }
}

/// How close a disk is to running out of bytes or inodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fullness {
    Ok,
    Low,
    Full,
}

impl Fullness {
    /// `full_below` is capped at 1% of the total, so that a small disk is low before it is full.
    fn from_free(free: u64, total: u64, full_below: u64) -> Self {
        if total == 0 {
            Self::Ok
        } else if free <= full_below.min(total / 100) {
            Self::Full
        } else if used_percent(free, total) > 100 - DISK_LOW_PERCENT {
            Self::Low
        } else {
            Self::Ok
        }
    }
}

/// The usage of one file system. A total of 0 means that the file system reports no such limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskUsage {
    /// The first watched path on the file system.
    pub path: String,
    pub roles: BTreeSet<DiskRole>,
    /// The workloads that have data on it.
    pub workloads: BTreeSet<Name>,
    /// The used and the free bytes together. Like `df`, it leaves out the space that is reserved for root.
    pub total_bytes: u64,
    pub free_bytes: u64,
    pub total_inodes: u64,
    pub free_inodes: u64,
    /// Why the disk cannot be measured. All numbers are 0 in that case.
    pub error: Option<String>,
}

/// Rounds up, as `df` does.
fn used_percent(free: u64, total: u64) -> u64 {
    let used = u128::from(total.saturating_sub(free));
    (used * 100).div_ceil(u128::from(total.max(1))) as u64
}

impl DiskUsage {
    #[must_use]
    pub fn used_percent(&self) -> u64 {
        used_percent(self.free_bytes, self.total_bytes)
    }

    #[must_use]
    pub fn inodes_used_percent(&self) -> u64 {
        used_percent(self.free_inodes, self.total_inodes)
    }

    /// The fullness of the bytes or of the inodes, whichever is worse.
    #[must_use]
    pub fn fullness(&self) -> Fullness {
        self.byte_fullness().max(Fullness::from_free(self.free_inodes, self.total_inodes, DISK_FULL_INODES))
    }

    #[must_use]
    pub fn byte_fullness(&self) -> Fullness {
        Fullness::from_free(self.free_bytes, self.total_bytes, DISK_FULL_BYTES)
    }

    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.error.is_none() && self.fullness() == Fullness::Ok
    }

    /// Whether every new replica on the host needs this disk. A data volume matters only to its own workloads.
    #[must_use]
    pub fn is_needed_by_all_replicas(&self) -> bool {
        self.roles.contains(&DiskRole::Node) || self.roles.contains(&DiskRole::Engine)
    }
}

/// Limits the size of a list of disks, which may come from another node. Healthy disks are dropped first.
#[must_use]
pub fn bounded(disks: &[DiskUsage]) -> Vec<DiskUsage> {
    let unhealthy = disks.iter().filter(|disk| !disk.is_healthy()).count();
    let mut healthy_left = DISKS_MAX.saturating_sub(unhealthy);
    let mut kept = Vec::new();
    for disk in disks {
        if kept.len() == DISKS_MAX {
            break;
        }
        if disk.is_healthy() {
            if healthy_left == 0 {
                continue;
            }
            healthy_left -= 1;
        }
        kept.push(DiskUsage {
            path: shortened(&disk.path, REASON_BYTES_MAX),
            roles: disk.roles.clone(),
            workloads: disk.workloads.iter().take(DISK_WORKLOADS_MAX).cloned().collect(),
            error: disk.error.as_ref().map(|error| shortened(error, REASON_BYTES_MAX)),
            ..*disk
        });
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn disk(free_bytes: u64, total_bytes: u64) -> DiskUsage {
        DiskUsage { total_bytes, free_bytes, ..DiskUsage::default() }
    }

    #[test]
    fn disk_is_low_before_it_is_full_at_any_size() {
        for (free, total, expected) in [
            (10 * GIB, 100 * GIB, Fullness::Ok),
            (9 * GIB, 100 * GIB, Fullness::Low),
            (GIB / 2, 100 * GIB, Fullness::Low),
            (1 << 20, 100 * GIB, Fullness::Full),
            (640 << 10, 32 << 20, Fullness::Low),
            (0, 32 << 20, Fullness::Full),
            (0, 0, Fullness::Ok),
            (u64::MAX, 1, Fullness::Ok),
            (0, u64::MAX, Fullness::Full),
        ] {
            assert_eq!(disk(free, total).fullness(), expected, "{free} of {total}");
        }
    }

    #[test]
    fn inodes_count_like_bytes() {
        for (free_inodes, expected) in [(5_000, Fullness::Ok), (200, Fullness::Low), (0, Fullness::Full)] {
            let usage = DiskUsage { total_inodes: 10_000, free_inodes, ..disk(GIB, GIB) };
            assert_eq!(usage.fullness(), expected, "{free_inodes}");
        }
    }

    #[test]
    fn bounded_list_keeps_the_unhealthy_disks() {
        let mut disks = vec![disk(GIB, GIB); 2 * DISKS_MAX];
        disks.push(DiskUsage { path: "x".repeat(100_000), ..disk(0, GIB) });
        let kept = bounded(&disks);
        assert_eq!(kept.len(), DISKS_MAX);
        assert_eq!(kept[DISKS_MAX - 1].fullness(), Fullness::Full);
        assert!(kept[DISKS_MAX - 1].path.len() <= REASON_BYTES_MAX);
        assert_eq!(bounded(&vec![disk(0, GIB); 2 * DISKS_MAX]).len(), DISKS_MAX);
    }
}
