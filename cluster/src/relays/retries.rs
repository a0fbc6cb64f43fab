//! A node-wide rate limit on retries. Each retry has its own backoff, but a node may have thousands of things to retry.

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::time::MonotonicTime;

use crate::limits::{RETRIES_PER_SLOT, RETRY_DELAY_MAX, RETRY_SLOT};

/// The retries that a node has scheduled.
#[derive(Clone, Debug, Default)]
pub struct Retries {
    /// The capacity used in each time slot.
    slots: BTreeMap<u64, u32>,
}

impl Retries {
    /// Schedules a retry no earlier than `wait`, and returns the actual delay. A lagging node retries later and less
    /// often.
    pub fn plan(&mut self, now: MonotonicTime, wait: Duration, grace: Duration) -> Duration {
        let slot_of = |time: MonotonicTime| time.0 / RETRY_SLOT.as_nanos() as u64;
        self.slots = self.slots.split_off(&slot_of(now));
        let cost = if grace.is_zero() { 1 } else { RETRIES_PER_SLOT / 2 };
        let mut planned = wait + grace;
        let latest = wait + grace + RETRY_DELAY_MAX;
        loop {
            let taken = self.slots.entry(slot_of(now.saturating_add(planned))).or_default();
            if *taken + cost <= RETRIES_PER_SLOT || planned >= latest {
                *taken = taken.saturating_add(cost);
                return planned;
            }
            planned += RETRY_SLOT;
        }
    }
}
