//! A timeout shared by all pings of a session.
//!
//! Pings overlap. When a relay's queue is growing fast, a late reply to one ping is the only warning for those still in
//! flight, so it extends their timeout too.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_core::time::Clock;
use postroad_runtime::locks::lock;

#[derive(Clone)]
pub(super) struct PingTimeout(Arc<Mutex<Duration>>);

impl PingTimeout {
    pub(super) fn new(timeout: Duration) -> Self {
        Self(Arc::new(Mutex::new(timeout)))
    }

    pub(super) fn set(&self, timeout: Duration) {
        *lock(&self.0) = timeout;
    }

    /// Completes when a ping sent now has timed out. `grace` returns the node's current timeout extension. It
    /// compensates for the same queue as the longer timeout, so the two are not added together.
    pub(super) async fn passed(&self, clock: &dyn Clock, grace: impl Fn() -> Duration) {
        let sent = clock.now();
        let first = *lock(&self.0);
        clock.timeout(first).await;
        loop {
            let latest = *lock(&self.0);
            let due = sent.saturating_add(latest.max(first + grace()));
            if clock.now() >= due {
                return;
            }
            clock.sleep_until(due).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use postroad_runtime::testing::TestClock;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn timeout_of_a_ping_in_flight_can_grow_but_not_shrink() {
        for (before, meanwhile, grace, lasts) in [(3, 3, 0, 3), (3, 8, 0, 8), (8, 3, 0, 8), (3, 8, 2, 8), (3, 4, 2, 5)]
        {
            let clock = TestClock::default();
            let start = Instant::now();
            let timeout = PingTimeout::new(Duration::from_secs(before));
            let response_arrives = async {
                sleep(Duration::from_secs(2)).await;
                timeout.set(Duration::from_secs(meanwhile));
            };
            tokio::join!(timeout.passed(&clock, || Duration::from_secs(grace)), response_arrives);
            assert_eq!(start.elapsed(), Duration::from_secs(lasts), "{before} s, then {meanwhile} s");
        }
    }
}
