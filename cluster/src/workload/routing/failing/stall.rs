//! Detects a hang while its clients are still waiting. Browsers and many libraries wait for minutes, so their requests
//! have no outcome for that long.
//!
//! Long polls and reports also wait, so a stall is reported only if the node's own request fails too.

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use super::{REMEMBERED, REMEMBERED_IF_CONFIRMED, REPORTED_AFTER};

/// How long a request waits for its response before it counts as delayed.
pub const DELAYED_AFTER: Duration = Duration::from_secs(20);

/// The minimum number of delayed requests. A single slow request could itself be what keeps the program busy.
const DELAYED_MIN: u32 = 2;

/// The requests that were delayed since the last sign that the program works.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stall {
    /// When the first request had waited for [`DELAYED_AFTER`].
    first: MonotonicTime,
    last: MonotonicTime,
    requests: u32,
    pub(super) has_failed_check: bool,
}

impl Stall {
    pub(super) const fn new(now: MonotonicTime) -> Self {
        Self { first: now, last: now, requests: 0, has_failed_check: false }
    }

    pub(super) const fn record(&mut self, now: MonotonicTime) {
        self.requests = self.requests.saturating_add(1);
        self.last = now;
    }

    pub(super) fn has_expired(&self, now: MonotonicTime) -> bool {
        let limit = if self.has_failed_check { REMEMBERED_IF_CONFIRMED } else { REMEMBERED };
        now.duration_since(self.last) > limit
    }

    /// Whether the node should send its own requests.
    pub(super) fn is_suspect(&self, now: MonotonicTime) -> bool {
        self.requests >= DELAYED_MIN && !self.has_expired(now)
    }

    /// How long the stall has lasted, if it is an outage.
    pub(super) fn outage(&self, now: MonotonicTime) -> Option<Duration> {
        let age = now.duration_since(self.first).saturating_add(DELAYED_AFTER);
        (self.has_failed_check && self.is_suspect(now) && age >= REPORTED_AFTER).then_some(age)
    }
}
