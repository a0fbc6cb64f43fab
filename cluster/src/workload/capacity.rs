//! Accounting for the memory and CPU capacity of hosts, and for the resource usage of replicas.

use serde::{Deserialize, Serialize};

/// An upper bound that no real host reaches. Limits and reports are capped at this value so that their sums stay exact.
const AMOUNT_MAX: u64 = 1 << 50;

/// A host rounds its usage down to one of this many steps, so that an idle host's report rarely changes.
const STEPS: u64 = 64;

/// An amount of memory and CPU.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amount {
    pub memory_bytes: u64,
    /// In hundredths of one core.
    pub cpu_percent: u64,
}

impl Amount {
    /// Creates an amount, treating unknown values as zero.
    pub(super) fn from_optional(memory_bytes: Option<u64>, cpu_percent: Option<u32>) -> Self {
        Self { memory_bytes: memory_bytes.unwrap_or(0).min(AMOUNT_MAX), cpu_percent: cpu_percent.unwrap_or(0).into() }
    }

    /// Applies `combine` to the two memory values and to the two CPU values.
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

/// A host's total resources, and how much of them is in use.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    pub total: Amount,
    pub taken: Amount,
}

impl Capacity {
    /// Returns the capacity with `taken` rounded down, which is how a node reports it.
    #[must_use]
    pub fn rounded(self) -> Self {
        let round = |taken: u64, total: u64| taken - taken % (total / STEPS).max(1);
        Self { taken: self.taken.with(self.total, u64::min).with(self.total, round), ..self }
    }

    #[must_use]
    pub fn free(self) -> Amount {
        self.total.minus(self.taken)
    }

    /// Whether a replica fits on this host. The memory must be free, but the CPU only has to fit within the host's
    /// total, because CPU contention merely slows a replica down.
    #[must_use]
    pub fn holds(self, need: Amount) -> bool {
        need.memory_bytes <= self.free().memory_bytes && need.cpu_percent <= self.total.cpu_percent
    }

    /// Returns the capacity that results from taking `more` in addition.
    #[must_use]
    pub fn after(self, more: Amount) -> Self {
        Self { taken: self.taken.plus(more), ..self }
    }

    /// The average of the memory and CPU utilization, in percent.
    pub(super) fn percent_taken(self) -> u64 {
        let shares = self.taken.with(self.total, |taken, total| taken.saturating_mul(100) / total.max(1));
        shares.memory_bytes.midpoint(shares.cpu_percent)
    }
}

/// The resource usage of a replica, including its child processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaUsage {
    /// Memory usage, if the host accounts for it.
    pub memory_bytes: Option<u64>,
    /// CPU time since the replica started, in milliseconds.
    pub cpu_ms: Option<u64>,
    /// Recent CPU usage, in hundredths of one core.
    pub cpu_percent: Option<u32>,
    /// The number of replicas that the node has started since its own start.
    pub starts: u32,
}
