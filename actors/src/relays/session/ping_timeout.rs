//! A timeout shared by all pings of a session.
//!
//! Pings overlap. When a relay's queue is growing fast, a late reply to one ping is the only warning for those still in
//! flight, so it extends their timeout too. When the replies stop altogether, a long timeout ends early.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_cluster::limits::PING_REPLY_GAP_MAX;
use postroad_core::time::{Clock, MonotonicTime};
use postroad_runtime::locks::lock;

/// The relay's last reply to a ping or a handshake.
#[derive(Clone, Copy)]
pub(super) struct LastReply {
    pub(super) at: MonotonicTime,
    pub(super) round_trip: Duration,
    /// The ping timeout that results from this reply.
    pub(super) timeout: Duration,
}

#[derive(Clone)]
pub(super) struct PingTimeout(Arc<Mutex<LastReply>>);

impl PingTimeout {
    pub(super) fn new(reply: LastReply) -> Self {
        Self(Arc::new(Mutex::new(reply)))
    }

    pub(super) fn set(&self, reply: LastReply) {
        *lock(&self.0) = reply;
    }

    /// Completes when a ping sent now has timed out. `grace` returns the node's current timeout extension. It
    /// compensates for the same queue as the longer timeout, so the two are not added together.
    pub(super) async fn passed(&self, clock: &dyn Clock, grace: impl Fn() -> Duration) {
        let sent = clock.now();
        let first = *lock(&self.0);
        clock.timeout(first.timeout.min(first.round_trip + PING_REPLY_GAP_MAX)).await;
        loop {
            let latest = *lock(&self.0);
            let grace = grace();
            let timed_out = sent.saturating_add(latest.timeout.max(first.timeout + grace));
            let silent_since = sent.saturating_add(latest.round_trip).max(latest.at);
            let due = timed_out.min(silent_since.saturating_add(PING_REPLY_GAP_MAX + grace));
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

    fn reply(clock: &TestClock, timeout_seconds: u64) -> LastReply {
        let timeout = Duration::from_secs(timeout_seconds);
        LastReply { at: clock.now(), round_trip: timeout / 4, timeout }
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_of_a_ping_in_flight_can_grow_but_not_shrink() {
        for (before, meanwhile, grace, lasts) in [(3, 3, 0, 3), (3, 8, 0, 8), (8, 3, 0, 8), (3, 8, 2, 8), (3, 4, 2, 5)]
        {
            let clock = TestClock::default();
            let start = Instant::now();
            let timeout = PingTimeout::new(reply(&clock, before));
            let response_arrives = async {
                sleep(Duration::from_secs(2)).await;
                timeout.set(reply(&clock, meanwhile));
            };
            tokio::join!(timeout.passed(&clock, || Duration::from_secs(grace)), response_arrives);
            assert_eq!(start.elapsed(), Duration::from_secs(lasts), "{before} s, then {meanwhile} s");
        }
    }

    // The round trip is 5 s, and the timeout is 20 s.
    #[tokio::test(start_paused = true)]
    async fn long_timeout_ends_early_only_if_no_other_ping_is_answered() {
        for (replies_for, grace, lasts) in [(0, 0, 11), (4, 0, 11), (9, 0, 15), (19, 0, 20), (0, 2, 13), (0, 20, 31)] {
            let clock = TestClock::default();
            let start = Instant::now();
            let timeout = PingTimeout::new(reply(&clock, 20));
            let other_replies_arrive = async {
                for _ in 0..replies_for {
                    sleep(Duration::from_secs(1)).await;
                    timeout.set(reply(&clock, 20));
                }
            };
            tokio::join!(timeout.passed(&clock, || Duration::from_secs(grace)), other_replies_arrive);
            assert_eq!(start.elapsed(), Duration::from_secs(lasts), "replies for {replies_for} s, grace {grace} s");
        }
    }
}
