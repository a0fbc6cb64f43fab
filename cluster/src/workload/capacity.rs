//! The memory and CPU that hosts have, and that replicas use.

use serde::{Deserialize, Serialize};

/// No host has more of anything. Limits and reports are cut to this, so that their sums stay exact.
const AMOUNT_MAX: u64 = 1 << 50;

/// A host rounds its use down to one of this many steps, so that the report of an idle host seldom changes.
const STEPS: u64 = 64;

/// Memory and CPU.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amount {
    pub memory_bytes: u64,
    /// In hundredths of one core.
    pub cpu_percent: u64,
}

impl Amount {
    /// What is unknown counts as nothing.
    pub(super) fn of(memory_bytes: Option<u64>, cpu_percent: Option<u32>) -> Self {
        Self { memory_bytes: memory_bytes.unwrap_or(0).min(AMOUNT_MAX), cpu_percent: cpu_percent.unwrap_or(0).into() }
    }

    /// Combines the memory of both, and the CPU of both.
    pub(super) fn with(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            memory_bytes: combine(self.memory_bytes, other.memory_bytes),
            cpu_percent: combine(self.cpu_percent, other.cpu_percent),
        }
    }

    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.with(other, u64::saturating_add)
    }

    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        self.with(other, u64::saturating_sub)
    }
}

/// What a host has, and how much of that is taken.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    pub total: Amount,
    pub taken: Amount,
}

impl Capacity {
    /// The capacity with `taken` rounded down, which is how a node reports it.
    #[must_use]
    pub fn rounded(self) -> Self {
        let round = |taken: u64, total: u64| taken - taken % (total / STEPS).max(1);
        Self { taken: self.taken.with(self.total, u64::min).with(self.total, round), ..self }
    }

    #[must_use]
    pub fn free(self) -> Amount {
        self.total.minus(self.taken)
    }

    /// Whether a replica has room. Its memory must be free, but its CPU need only fit the host's total, since a busy
    /// CPU merely slows it down.
    #[must_use]
    pub fn holds(self, need: Amount) -> bool {
        need.memory_bytes <= self.free().memory_bytes && need.cpu_percent <= self.total.cpu_percent
    }

    /// The same host with more of it taken.
    #[must_use]
    pub fn after(self, more: Amount) -> Self {
        Self { taken: self.taken.plus(more), ..self }
    }

    /// The mean of the shares of its memory and of its CPU that are taken.
    pub(super) fn percent_taken(self) -> u64 {
        let shares = self.taken.with(self.total, |taken, total| taken.saturating_mul(100) / total.max(1));
        shares.memory_bytes.midpoint(shares.cpu_percent)
    }
}

/// The resource usage of a replica, including its child processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaUsage {
    /// Its memory, where the host counts that.
    pub memory_bytes: Option<u64>,
    /// Its CPU time since its start, in milliseconds.
    pub cpu_ms: Option<u64>,
    /// Its recent CPU use, in hundredths of one core.
    pub cpu_percent: Option<u32>,
    /// How many replicas the node has started since it began.
    pub starts: u32,
}
